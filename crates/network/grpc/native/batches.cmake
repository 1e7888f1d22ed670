# Compiles gRPC and Abseil in batches, so that each header is parsed and optimized only a few times.

# Moves the C++ sources of gRPC that match a pattern into a batch.
function(_grpc_batch name pattern)
  get_target_property(sources grpc SOURCES)
  list(FILTER sources INCLUDE REGEX "(src/core|edited)/(${pattern})\\.cc$")
  set_source_files_properties(${sources} PROPERTIES UNITY_GROUP ${name})
endfunction()

function(_grpc_batches)
  set_target_properties(grpc PROPERTIES UNITY_BUILD ON UNITY_BUILD_MODE GROUP)
  _grpc_batch(core ".*")
  _grpc_batch(iomgr "lib/iomgr/.*|tsi/ssl_transport_security")
  # Each of these defines a local name that its batch already has.
  _grpc_batch(core "lib/iomgr/ev_posix")
  _grpc_batch(rest ".*/(bin_encoder|ev_poll_posix|secure_endpoint|local_transport_security)")
  _grpc_batch(rest "lib/iomgr/timer_manager")
  _grpc_batch(platform "lib/iomgr/iomgr_posix")

  # The wrapper splits those that don't compile.
  foreach(library gpr absl::cord absl::cord_internal absl::str_format_internal absl::strings
      absl::time absl::time_zone)
    get_target_property(target ${library} NAME)
    set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 0)
  endforeach()
endfunction()
cmake_language(DEFER CALL _grpc_batches)
