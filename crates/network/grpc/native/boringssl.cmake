# Our changes of BoringSSL.
include("${CMAKE_CURRENT_LIST_DIR}/patch.cmake")

# The ciphers are in assembly, so cargo's profile `dev` saves the time of optimizing the rest.
if("$ENV{PROFILE}" STREQUAL debug)
  add_compile_options(-O0)
endif()

function(_boringssl_distribution_points)
  _apply_patch(crypto boringssl-distribution-points)
  set_source_files_properties("${CMAKE_BINARY_DIR}/edited/src/crypto/x509v3/v3_purp.c" PROPERTIES
    INCLUDE_DIRECTORIES "${CMAKE_SOURCE_DIR}/src/crypto/x509v3")
endfunction()
cmake_language(DEFER CALL _boringssl_distribution_points)

# Compiles the C++ in one batch, except the files that define the same local names as others.
function(_boringssl_batch)
  set_target_properties(ssl PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 0)
  foreach(name handshake_server ssl_privkey tls13_client tls13_server)
    set_source_files_properties(src/ssl/${name}.cc PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
  endforeach()
endfunction()
cmake_language(DEFER CALL _boringssl_batch)
