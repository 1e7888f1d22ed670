# Leaves out the parts of gRPC that no raftgrid program uses.
function(_grpc_without_unused_parts)
  set(unused
    # xDS and RLS, with which a service mesh configures gRPC.
    "ext/xds/" "ext/upbdefs-generated/"
    "ext/upb-generated/(envoy|opencensus|udpa|google/api|xds/(annotations|core|type))/"
    "ext/filters/(fault_injection|rbac|server_config_selector|stateful_session)/"
    "resolver/(google_c2p|xds)/"
    "lib/matchers/"
    "authorization/(audit_logging|grpc_authorization_engine|matchers|rbac_policy|stdout_logger)"
    # Load balancers. Each of our channels has one address.
    "lb_policy/(priority|ring_hash|rls|weighted_round_robin|weighted_target|xds)/"
    "lb_policy/oob_backend_metric" "grpclb/(client_load|grpclb\\.|grpclb_client|load_balancer)"
    "resolver/fake/"
    # Credentials of clouds.
    "credentials/(external|google_default|iam|jwt|oauth2|xds)/" "alts/" "ext/gcp/"
    "channel_creds_registry_init"
    "transport/inproc/")
  get_target_property(sources grpc SOURCES)
  foreach(pattern IN LISTS unused)
    list(FILTER sources EXCLUDE REGEX "^src/core/(.*/)?${pattern}")
  endforeach()
  set_property(TARGET grpc PROPERTY SOURCES ${sources})
  target_compile_definitions(grpc PRIVATE GRPC_NO_XDS GRPC_NO_RLS)
  _apply_patch(grpc unused-plugins)

  # Only xDS uses RE2, but grpcio-sys needs a library of that name.
  set_property(TARGET re2 PROPERTY SOURCES "${_empty_source}")
endfunction()
cmake_language(DEFER CALL _grpc_without_unused_parts)
