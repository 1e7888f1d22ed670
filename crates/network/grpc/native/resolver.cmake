# Makes gRPC resolve host names with the system's resolver, like all other parts of raftgrid.
#
# The default is a bundled version of c-ares that has known vulnerabilities.
set(gRPC_CARES_PROVIDER none CACHE STRING "" FORCE)
add_compile_definitions(GRPC_ARES=0)

# grpcio-sys needs a library of this name.
add_library(cares STATIC "${_empty_source}")
cmake_language(DEFER CALL add_dependencies grpc cares)
