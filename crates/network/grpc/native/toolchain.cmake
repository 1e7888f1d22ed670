# CMake reads this file first when grpcio-sys builds gRPC and BoringSSL (CMAKE_TOOLCHAIN_FILE).
set(CMAKE_PROJECT_grpc_INCLUDE "${CMAKE_CURRENT_LIST_DIR}/grpc.cmake")
set(CMAKE_PROJECT_BoringSSL_INCLUDE "${CMAKE_CURRENT_LIST_DIR}/boringssl.cmake")
# CMake 4 refuses the versions that some of their projects ask for.
set(CMAKE_POLICY_VERSION_MINIMUM 3.5)
