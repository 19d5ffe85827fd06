/* Disk faults for one process on 64-bit glibc, preloaded with LD_PRELOAD and controlled by a file of rules.

   Only the folder $QKMS_DISK and its contents are affected. Each line of the file $QKMS_DISK_RULES is a rule:

       <calls> <part of the path> <passes> <times> <effect>

   calls   comma-separated names, or "any" for all except "free":
           write, truncate, allocate, sync, create, rename, remove, free
   part    a part of the path; with "$" at the end, the end of the path
   passes  number of matching calls that succeed first
   times   number of calls after those that have the effect; 0: all
   effect  ENOSPC, EIO  the call fails with this error
           KILL         SIGKILL, with half of a write done
           POWER        SIGKILL, and everything written since a file's last sync becomes zeros
           WAIT300      the call succeeds after 300 ms, or any other number of them
           a number     the free bytes reported by statvfs

   A failed sync loses the data that it should have made durable, like a kernel that drops dirty pages
   after a failed write-back. Replacing the rules file restarts all counters.

   Calls without an effect are appended to $QKMS_DISK_TRACE, if that is set, as "<call> <path>". */

#define _GNU_SOURCE
#include <sys/types.h>

#pragma GCC visibility push(hidden)

/* rules.c: `is_ours` is true for $QKMS_DISK and paths below it; `effect_on` returns the effect for a call, or NULL. */
int is_ours(const char *path);
const char *effect_on(const char *call, const char *path);

/* platter.c: `written` records an unsynced range. `forget` drops the ranges of a file: they are durable or, with
   `lost`, overwritten with zeros. With fd < 0 it drops all ranges, and the caller must end the process. */
void written(int fd, off_t from, off_t to);
void forget(int fd, int lost);

/* calls.c: writes the path of an open file into PATH_MAX bytes; returns 0 if it has none. */
int path_of(int fd, char *path);

#pragma GCC visibility pop
