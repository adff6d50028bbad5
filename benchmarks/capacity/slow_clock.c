/* A library for LD_PRELOAD that slows a process's clocks and timeouts, and leaves its processor time alone.

   All processes that map the file SLOW_CLOCK share one time. It is the real time until `since_ns`, and passes `factor`
   times as slowly afterwards. slow_clock.py writes the file. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000LL
#define SYNC_MIN_NS 200000LL
#define ORIGINAL(name) static __typeof__(name) *original; if (!original) original = dlsym(RTLD_NEXT, #name)

static const volatile struct { int64_t since_ns, factor; } *speed;

__attribute__((constructor)) static void map_speed(void) {
    int file = open(getenv("SLOW_CLOCK"), O_RDONLY);
    if ((speed = mmap(NULL, sizeof *speed, PROT_READ, MAP_SHARED, file, 0)) == MAP_FAILED) abort();
    close(file);
}

static int64_t factor(void) { return speed && speed->since_ns ? speed->factor : 1; }
static int64_t to_ns(const struct timespec *time) { return time->tv_sec * SECOND_NS + time->tv_nsec; }
static struct timespec from_ns(int64_t ns) { return (struct timespec){ns / SECOND_NS, ns % SECOND_NS}; }

static int real_gettime(clockid_t clock, struct timespec *time) {
    ORIGINAL(clock_gettime);
    return original(clock, time);
}

static int64_t real_ns(clockid_t clock) {
    struct timespec time;
    real_gettime(clock, &time);
    return to_ns(&time);
}

static int64_t slow_ns(clockid_t clock) {
    int64_t since_ns = speed ? speed->since_ns : 0, now_ns = real_ns(CLOCK_MONOTONIC);
    if (!since_ns || now_ns < since_ns) return clock == CLOCK_MONOTONIC ? now_ns : real_ns(clock);
    int64_t monotonic_ns = since_ns + (now_ns - since_ns) / speed->factor;
    if (clock == CLOCK_MONOTONIC) return monotonic_ns;
    /* Two readings differ by any preemption between them, so a clock's distance from the monotonic one is read once. */
    static int64_t offsets_ns[CLOCK_TAI + 1];
    while (!offsets_ns[clock]) {
        int64_t before_ns = real_ns(CLOCK_MONOTONIC), offset_ns = real_ns(clock) - before_ns;
        if (real_ns(CLOCK_MONOTONIC) - before_ns < 20000) offsets_ns[clock] = offset_ns | 1;
    }
    return monotonic_ns + offsets_ns[clock];
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock < 0 || clock > CLOCK_TAI || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID)
        return real_gettime(clock, time);
    *time = from_ns(slow_ns(clock));
    return 0;
}

static int real_timeout_ms(int ms) { return ms <= 0 ? ms : ms > INT_MAX / factor() ? INT_MAX : ms * factor(); }

static struct timespec real_deadline(clockid_t clock, const struct timespec *deadline) {
    int64_t left_ns = to_ns(deadline) - slow_ns(clock);
    if (left_ns > 86400 * SECOND_NS) return *deadline;
    return from_ns(real_ns(clock) + (left_ns > 0 ? left_ns * factor() : 0));
}

int epoll_pwait(int set, struct epoll_event *events, int count, int ms, const sigset_t *mask) {
    ORIGINAL(epoll_pwait);
    return original(set, events, count, real_timeout_ms(ms), mask);
}

int epoll_wait(int set, struct epoll_event *events, int count, int ms) {
    return epoll_pwait(set, events, count, ms, NULL);
}

int poll(struct pollfd *files, nfds_t count, int ms) {
    ORIGINAL(poll);
    return original(files, count, real_timeout_ms(ms));
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *rest) {
    ORIGINAL(clock_nanosleep);
    struct timespec real = flags & TIMER_ABSTIME ? real_deadline(clock, time) : from_ns(to_ns(time) * factor());
    return original(clock, flags, &real, rest);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *deadline) {
    ORIGINAL(sem_clockwait);
    struct timespec real = real_deadline(clock, deadline);
    return original(semaphore, clock, &real);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    return sem_clockwait(semaphore, CLOCK_REALTIME, deadline);
}

/* A condition doesn't tell its clock. The monotonic one counts from the machine's start, and so is far behind. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    clockid_t clock = to_ns(deadline) > real_ns(CLOCK_REALTIME) / 2 ? CLOCK_REALTIME : CLOCK_MONOTONIC;
    struct timespec real = real_deadline(clock, deadline);
    return pthread_cond_clockwait(condition, mutex, clock, &real);
}

/* The disk must not seem faster than a good one is. */
int fdatasync(int file) {
    ORIGINAL(fdatasync);
    struct timespec end = from_ns(slow_ns(CLOCK_MONOTONIC) + SYNC_MIN_NS);
    int result = original(file);
    if (result == 0 && factor() > 1) clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL);
    return result;
}

/* Ropewalk gathers longer if it waits for a core. Each process stands for one with its own core, which never waits. */
int open64(const char *path, int flags, ...) {
    ORIGINAL(open64);
    if (strcmp(path, "/proc/thread-self/schedstat") == 0) {
        errno = ENOENT;
        return -1;
    }
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = va_arg(arguments, mode_t);
    va_end(arguments);
    return original(path, flags, mode);
}
