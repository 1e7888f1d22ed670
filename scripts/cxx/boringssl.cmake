# Our edits of BoringSSL (docs/explanation/build.md).
include("${CMAKE_CURRENT_LIST_DIR}/edit.cmake")

# The ciphers are in assembly, so cargo's profile `dev` saves the time of optimizing the rest.
if("$ENV{PROFILE}" STREQUAL debug)
  add_compile_options(-O0)
endif()

# Closes CVE-2026-35189 in the bundled BoringSSL.
#
# Before it checks a certificate's signature, BoringSSL copies the issuer's name once for each
# relative CRL distribution point. One handshake can so allocate gigabytes. Only the check of CRLs
# needs these names, and raftgrid has none.
function(_boringssl_distribution_points)
  _edit_source(crypto src/crypto/x509v3/v3_purp.c
    "return DIST_POINT_set_dpname(dp->distpoint, iname);" "return 1;")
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
