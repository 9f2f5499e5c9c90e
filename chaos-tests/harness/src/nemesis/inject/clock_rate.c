/* CLOCK_BOOTTIME at another rate, preloaded into the programs of one member. Each of them counts from
 * the same origin, so that all read one clock, whenever they were started. Other clocks are true. */
#define _GNU_SOURCE
#include <stdint.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

static const int64_t SECOND_NS = 1000000000;
static const int64_t TRUE_RATE_PPM = 1000000;

static int64_t origin_ns = 0;
static int64_t rate_ppm = 1000000;

__attribute__((constructor)) static void read_environment(void) {
    const char *origin = getenv("CHAOS_CLOCK_ORIGIN_NS");
    const char *rate = getenv("CHAOS_CLOCK_RATE_PPM");
    if (origin == NULL || rate == NULL || atoll(rate) <= 0)
        abort();
    origin_ns = atoll(origin);
    rate_ppm = atoll(rate);
}

static __int128 nanos(const struct timespec *time) {
    return (__int128)time->tv_sec * SECOND_NS + time->tv_nsec;
}

static struct timespec to_timespec(__int128 nanos) {
    return (struct timespec){.tv_sec = nanos / SECOND_NS, .tv_nsec = nanos % SECOND_NS};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_BOOTTIME)
        *time = to_timespec(origin_ns + (nanos(time) - origin_ns) * rate_ppm / TRUE_RATE_PPM);
    return result;
}

/* The kernel compares a deadline with the true clock. The members have no timers but on CLOCK_BOOTTIME.
 * Rounded up: at its expiry the deadline has come on the member's clock, too. */
int timerfd_settime(int fd, int flags, const struct itimerspec *new, struct itimerspec *old) {
    struct itimerspec true_time = *new;
    __int128 deadline = nanos(&new->it_value);
    if ((flags & TFD_TIMER_ABSTIME) && deadline > origin_ns) {
        __int128 since = (deadline - origin_ns) * TRUE_RATE_PPM;
        true_time.it_value = to_timespec(origin_ns + (since + rate_ppm - 1) / rate_ppm);
    }
    return syscall(SYS_timerfd_settime, fd, flags, &true_time, old);
}
