# Leaves out xDS and RLS, with which a service mesh configures gRPC. No raftgrid program uses them,
# and they take a quarter of the time to compile gRPC.
function(_grpc_without_xds)
  set(folders
    "ext/xds" "ext/upbdefs-generated" "ext/upb-generated/(envoy|opencensus|udpa|google/api|xds/(annotations|core|type))"
    "ext/filters/(rbac|stateful_session)" "lb_policy/(ring_hash|rls|xds)" "resolver/(google_c2p|xds)"
    "lib/matchers" "credentials/xds")
  list(JOIN folders "|" folders)
  get_target_property(sources grpc SOURCES)
  list(FILTER sources EXCLUDE REGEX "/(${folders})/")
  list(FILTER sources EXCLUDE REGEX "/authorization/(grpc_authorization_engine|matchers|rbac_policy)\\.cc$")
  set_property(TARGET grpc PROPERTY SOURCES ${sources})
  target_compile_definitions(grpc PRIVATE GRPC_NO_XDS GRPC_NO_RLS)

  # Only xDS uses RE2, but grpcio-sys needs a library of that name.
  file(CONFIGURE OUTPUT "${CMAKE_BINARY_DIR}/empty.cc" CONTENT "")
  set_property(TARGET re2 PROPERTY SOURCES "${CMAKE_BINARY_DIR}/empty.cc")
endfunction()
cmake_language(DEFER CALL _grpc_without_xds)
