# Makes gRPC extend the window of a stream only when half of it is used, or with other data.
#
# gRPC 1.56 answers each message of a stream with a packet of its own, which wakes the sender. That
# doubles the packets of Raft. Later versions of gRPC wait in the same way as this edit.
function(_grpc_window_updates)
  _edit_source(grpc src/core/ext/transport/chttp2/transport/flow_control.cc
    "if (announced_window_delta_ < 0) {"
    "if (2 * announced_window_delta_ < -int64_t{tfc_->sent_init_window()}) {")
endfunction()
cmake_language(DEFER CALL _grpc_window_updates)
