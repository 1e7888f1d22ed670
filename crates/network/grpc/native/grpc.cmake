# Our changes of gRPC. Each file of patches/ says what it does, and why.
include("${CMAKE_CURRENT_LIST_DIR}/patch.cmake")

set(_empty_source "${CMAKE_BINARY_DIR}/empty.cc")
file(CONFIGURE OUTPUT "${_empty_source}" CONTENT "")
foreach(file flood_guard.h flood_guard.cc)
  configure_file("${CMAKE_CURRENT_LIST_DIR}/${file}" "${CMAKE_BINARY_DIR}/edited/${file}" COPYONLY)
endforeach()

function(_grpc_patches)
  target_sources(grpc PRIVATE "${CMAKE_BINARY_DIR}/edited/flood_guard.cc")
  foreach(name flood-guard compression window-updates version)
    _apply_patch(grpc ${name})
  endforeach()
  if(CMAKE_SYSTEM_NAME STREQUAL Linux)
    get_target_property(synchronization absl::synchronization ALIASED_TARGET)
    _apply_patch(${synchronization} monotonic-timeouts)
  endif()
endfunction()
cmake_language(DEFER CALL _grpc_patches)

include("${CMAKE_CURRENT_LIST_DIR}/resolver.cmake")
include("${CMAKE_CURRENT_LIST_DIR}/unused.cmake")
# Last, because the others change the list of sources.
include("${CMAKE_CURRENT_LIST_DIR}/batches.cmake")
