/* A PKCS #11 library that passes all calls to the library at REAL. While the file HANG exists, the calls that reach a
 * token do not return, and write their process id to the file HUNG. If the file LOSE exists, the next encryption or
 * decryption removes it and finds all sessions closed. Each login adds a byte to LOGINS. While the file GENERIC
 * exists, a refused login gets CKR_FUNCTION_FAILED. Built by softhsm.py. */
#include <dlfcn.h>
#include <stdio.h>
#include <unistd.h>

typedef unsigned long ulong_t;
typedef ulong_t (*function)(ulong_t, ulong_t, ulong_t, ulong_t, ulong_t);
struct list { unsigned char version[2]; function call[68]; };

enum { FINALIZE = 1, GET_FUNCTION_LIST = 3, CLOSE_SESSION = 13, LOGIN = 18, LOGOUT = 19, ENCRYPT = 30, DECRYPT = 34 };
enum { OPEN_SESSION = 12, CLOSE_ALL_SESSIONS = 14, FUNCTION_FAILED = 6, ARGUMENTS_BAD = 7 };

static struct list *real, ours;
static ulong_t slot;

static ulong_t open_session(ulong_t a, ulong_t b, ulong_t c, ulong_t d, ulong_t e) {
    slot = a;
    return real->call[OPEN_SESSION](a, b, c, d, e);
}

static void observe(int number) {
    if (number == LOGIN) {
        FILE *logins = fopen(LOGINS, "a");
        fputc('.', logins);
        fclose(logins);
    }
    if ((number == ENCRYPT || number == DECRYPT) && !unlink(LOSE))
        real->call[CLOSE_ALL_SESSIONS](slot, 0, 0, 0, 0);
}

static void hang(void) {
    if (access(HANG, F_OK))
        return;
    FILE *hung = fopen(HUNG ".new", "w");
    fprintf(hung, "%d", getpid());
    fclose(hung);
    rename(HUNG ".new", HUNG);
    while (!access(HANG, F_OK))
        usleep(10000);
}

#define HANGING(NUMBER) \
    static ulong_t hanging_##NUMBER(ulong_t a, ulong_t b, ulong_t c, ulong_t d, ulong_t e) { \
        hang(); \
        observe(NUMBER); \
        ulong_t result = real->call[NUMBER](a, b, c, d, e); \
        return NUMBER == LOGIN && result && !access(GENERIC, F_OK) ? FUNCTION_FAILED : result; \
    }
#define EACH(DO) DO(FINALIZE) DO(CLOSE_SESSION) DO(LOGIN) DO(LOGOUT) DO(ENCRYPT) DO(DECRYPT)
#define INSTALL(NUMBER) ours.call[NUMBER] = (function)hanging_##NUMBER;

EACH(HANGING)

ulong_t C_GetFunctionList(struct list **result) {
    void *library = dlopen(REAL, RTLD_NOW);
    typeof(C_GetFunctionList) *get = library ? dlsym(library, "C_GetFunctionList") : nullptr;
    if (!get || get(&real))
        return ARGUMENTS_BAD;
    ours = *real;
    ours.call[GET_FUNCTION_LIST] = (function)C_GetFunctionList;
    ours.call[OPEN_SESSION] = (function)open_session;
    EACH(INSTALL)
    *result = &ours;
    return 0;
}
