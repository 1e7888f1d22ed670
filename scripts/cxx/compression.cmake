# Makes gRPC leave out its compression filter if a connection has turned decompression off.
#
# No raftgrid program compresses, but in gRPC 1.56 each message still passes through that filter.
# Another filter checks the size of messages.
function(_grpc_compression)
  _edit_source(grpc src/core/ext/filters/http/http_filters_plugin.cc
    "if (!is_building_http_like_transport(builder)) return true;"
    "if (!is_building_http_like_transport(builder) ||
         !builder->channel_args().GetBool(\"grpc.per_message_decompression\").value_or(true))
       return true;")
endfunction()
cmake_language(DEFER CALL _grpc_compression)
