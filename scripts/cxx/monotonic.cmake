# Makes gRPC's timeouts independent of the wall clock.
#
# The Abseil of gRPC 1.56 turns each timeout into a deadline of the wall clock. If that clock jumps
# back by an hour, gRPC's timers stop for an hour, and broken connections are not opened again.
# Abseil 20230802 fixes this. Until grpcio has it, we compile edited copies of two files.
function(_abseil_edit file old new)
  get_target_property(target absl::synchronization ALIASED_TARGET)
  get_target_property(directory ${target} SOURCE_DIR)
  file(READ "${directory}/${file}" original)
  string(REPLACE "${old}" "${new}" edited "${original}")
  get_target_property(sources ${target} SOURCES)
  list(FILTER sources EXCLUDE REGEX "(^|/)${file}$")
  if(edited STREQUAL original)
    message(FATAL_ERROR "Abseil's ${file} has changed: update or delete monotonic.cmake")
  endif()
  set(copy "${CMAKE_BINARY_DIR}/monotonic/${file}")
  file(WRITE "${copy}" "${edited}")
  set_property(TARGET ${target} PROPERTY SOURCES ${sources} "${copy}")
endfunction()

function(_abseil_monotonic)
  _abseil_edit(mutex.cc "gettimeofday(&tv, nullptr);"
    "timespec now; clock_gettime(CLOCK_MONOTONIC, &now); TIMESPEC_TO_TIMEVAL(&tv, &now);")
  # The monotonic clock counts from the boot. So a deadline before the year 2001 belongs to it.
  _abseil_edit(internal/waiter.cc "const int err = Futex::WaitUntil(&futex_, 0, t);"
    "const timespec deadline = t.has_timeout() ? t.MakeAbsTimespec() : timespec{};
    const int err = t.has_timeout() && deadline.tv_sec < 1000000000
        ? Futex::WaitBitsetAbsoluteTimeout(&futex_, 0, FUTEX_BITSET_MATCH_ANY, &deadline)
        : Futex::WaitUntil(&futex_, 0, t);")
endfunction()

if(CMAKE_SYSTEM_NAME STREQUAL Linux)
  cmake_language(DEFER CALL _abseil_monotonic)
endif()
