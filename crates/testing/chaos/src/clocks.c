// Shifts the wall clock of a process through LD_PRELOAD. The file CHAOS_CLOCK_FILE has one signed
// byte: the offset in minutes. Nothing here may allocate, because jemalloc reads the clock.
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const volatile signed char *minutes;

__attribute__((constructor)) static void map_offset(void) {
    const char *path = getenv("CHAOS_CLOCK_FILE");
    int file = path ? open(path, O_RDONLY) : -1;
    minutes = mmap(NULL, 1, PROT_READ, MAP_SHARED, file, 0);
    if (minutes == MAP_FAILED) abort();
    close(file);
}

static time_t offset(void) { return minutes ? *minutes * 60 : 0; }

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        now->tv_sec += offset();
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    int result = syscall(SYS_gettimeofday, now, zone);
    if (result == 0) now->tv_sec += offset();
    return result;
}

// The kernel compares deadlines with the real clock. The monotonic clock counts from the boot, so a
// deadline before the year 2001 belongs to it.
int pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *mutex,
                           const struct timespec *at) {
    if (at->tv_sec < 1000000000) return pthread_cond_clockwait(cond, mutex, CLOCK_MONOTONIC, at);
    struct timespec real = {at->tv_sec - offset(), at->tv_nsec};
    return pthread_cond_clockwait(cond, mutex, CLOCK_REALTIME, &real);
}
