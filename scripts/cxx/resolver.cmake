# Makes gRPC resolve host names with the system's resolver, like all other parts of raftgrid.
#
# The default is a bundled version of c-ares that has known vulnerabilities.
function(_grpc_resolver)
  _edit_source(gpr src/core/lib/config/config_vars.cc "overrides.dns_resolver, \"\")" "overrides.dns_resolver, \"native\")")
endfunction()
cmake_language(DEFER CALL _grpc_resolver)
