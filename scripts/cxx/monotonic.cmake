# Makes gRPC's timeouts independent of the wall clock.
#
# The Abseil of gRPC 1.56 turns each timeout into a deadline of the wall clock. If that clock jumps
# back by an hour, gRPC's timers stop for an hour, and broken connections are not opened again.
# Abseil 20230802 fixes this. Until grpcio has it, we compile edited copies of two files.
function(_abseil_monotonic)
  get_target_property(target absl::synchronization ALIASED_TARGET)
  _edit_source(${target} mutex.cc "gettimeofday(&tv, nullptr);"
    "timespec now; clock_gettime(CLOCK_MONOTONIC, &now); TIMESPEC_TO_TIMEVAL(&tv, &now);")
  # The monotonic clock counts from the boot. So a deadline before the year 2001 belongs to it.
  _edit_source(${target} internal/waiter.cc "const int err = Futex::WaitUntil(&futex_, 0, t);"
    "const timespec deadline = t.has_timeout() ? t.MakeAbsTimespec() : timespec{};
    const int err = t.has_timeout() && deadline.tv_sec < 1000000000
        ? Futex::WaitBitsetAbsoluteTimeout(&futex_, 0, FUTEX_BITSET_MATCH_ANY, &deadline)
        : Futex::WaitUntil(&futex_, 0, t);")
endfunction()

if(CMAKE_SYSTEM_NAME STREQUAL Linux)
  cmake_language(DEFER CALL _abseil_monotonic)
endif()
