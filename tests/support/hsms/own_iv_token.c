/* A PKCS #11 library that draws the IV for AES-GCM itself, as AWS CloudHSM does: it refuses a non-zero IV, and writes
 * its own one into the caller's buffer after encrypting. It passes all other calls to the library at REAL. With SILENT
 * it does not return its IV. Built by softhsm.py. */
#include <dlfcn.h>
#include <string.h>
#include <sys/random.h>

typedef unsigned long ulong_t;
typedef void (*function)();
struct list { unsigned char version[2]; function call[68]; };
struct mechanism { ulong_t kind; void *parameter; ulong_t length; };
struct gcm { unsigned char *iv; ulong_t iv_length, iv_bits; void *aad; ulong_t aad_length, tag_bits; };

enum { GET_FUNCTION_LIST = 3, ENCRYPT_INIT = 29, ENCRYPT = 30, AES_GCM = 0x1087, ARGUMENTS_BAD = 7 };

#define CALL_REAL(NUMBER, LIKE) ((typeof(LIKE) *)real->call[NUMBER])

static struct list *real, ours;
static unsigned char own[12], *theirs;

static ulong_t encrypt_init(ulong_t session, struct mechanism *asked, ulong_t key) {
    theirs = NULL;
    if (asked->kind != AES_GCM)
        return CALL_REAL(ENCRYPT_INIT, encrypt_init)(session, asked, key);
    struct gcm given = *(struct gcm *)asked->parameter;
    for (ulong_t i = 0; i < given.iv_length; i++)
        if (given.iv[i])
            return ARGUMENTS_BAD;
    if (getrandom(own, sizeof own, 0) != sizeof own)
        return ARGUMENTS_BAD;
    theirs = given.iv;
    given.iv = own;
    struct mechanism changed = {AES_GCM, &given, sizeof given};
    return CALL_REAL(ENCRYPT_INIT, encrypt_init)(session, &changed, key);
}

static ulong_t encrypt(ulong_t session, void *data, ulong_t length, void *out, ulong_t *out_length) {
    ulong_t result = CALL_REAL(ENCRYPT, encrypt)(session, data, length, out, out_length);
#ifndef SILENT
    if (theirs)
        memcpy(theirs, own, sizeof own);
#endif
    return result;
}

ulong_t C_GetFunctionList(struct list **told) {
    void *library = dlopen(REAL, RTLD_NOW);
    typeof(C_GetFunctionList) *get = library ? dlsym(library, "C_GetFunctionList") : nullptr;
    if (!get || get(&real))
        return ARGUMENTS_BAD;
    ours = *real;
    ours.call[GET_FUNCTION_LIST] = (function)C_GetFunctionList;
    ours.call[ENCRYPT_INIT] = (function)encrypt_init;
    ours.call[ENCRYPT] = (function)encrypt;
    *told = &ours;
    return 0;
}
