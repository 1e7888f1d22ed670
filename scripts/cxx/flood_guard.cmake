# Adds flood_guard.cc to gRPC's HTTP/2 transport, and calls it from there.
configure_file("${CMAKE_CURRENT_LIST_DIR}/flood_guard.h"
  "${CMAKE_BINARY_DIR}/edited/flood_guard.h" COPYONLY)
configure_file("${CMAKE_CURRENT_LIST_DIR}/flood_guard.cc"
  "${CMAKE_BINARY_DIR}/edited/flood_guard.cc" COPYONLY)

function(_grpc_guard)
  target_sources(grpc PRIVATE "${CMAKE_BINARY_DIR}/edited/flood_guard.cc")

  set(http2 src/core/ext/transport/chttp2/transport)
  _edit_source(grpc ${http2}/internal.h
    "#include <grpc/event_engine/event_engine.h>"
    "#include <grpc/event_engine/event_engine.h>\n#include \"flood_guard.h\""
    "  grpc_slice_buffer read_buffer;"
    "  grpc_slice_buffer read_buffer; raftgrid::Guard guard{this};"
    "  grpc_slice_buffer frame_storage; "
    "  grpc_slice_buffer frame_storage; raftgrid::GuardedStream guarded; ")
  _edit_source(grpc ${http2}/chttp2_transport.cc
    "read_channel_args(this, channel_args, is_client);"
    "read_channel_args(this, channel_args, is_client); guard.Configure(channel_args);"
    "*t->accepting_stream = this;"
    "*t->accepting_stream = this; t->guard.OnStream(this);"
    "grpc_chttp2_stream::~grpc_chttp2_stream() {"
    "grpc_chttp2_stream::~grpc_chttp2_stream() { t->guard.OnStreamFreed(this);"
    "  if (op->recv_message) {\n    GPR_ASSERT(s->recv_message_ready == nullptr);"
    "  if (op->recv_message) { t->guard.OnHandlerReads(s);
    GPR_ASSERT(s->recv_message_ready == nullptr);"
    "static void read_action_locked(void* tp, grpc_error_handle error) {"
    "static void read_action_locked(void* tp, grpc_error_handle error) {
     static_cast<grpc_chttp2_transport*>(tp)->guard.SelectPiece();"
    "static void continue_read_action_locked(grpc_chttp2_transport* t) {"
    "static void continue_read_action_locked(grpc_chttp2_transport* t) {
     if (t->guard.Defers(read_action, continue_read_action_locked)) return;")
  _edit_source(grpc ${http2}/parsing.cc
    "      err = init_frame_parser(t);"
    "      err = t->guard.OnFrame(); if (err.ok()) err = init_frame_parser(t);"
    "        maybe_complete_funcs[s->header_frames_received](t, s);"
    "        t->guard.OnHeaders(s); maybe_complete_funcs[s->header_frames_received](t, s);")
  _edit_source(grpc ${http2}/frame_data.cc
    "  grpc_core::CSliceRef(slice);\n  grpc_slice_buffer_add(&s->frame_storage, slice);"
    "  { absl::Status refusal = t->guard.StoreData(s, slice); if (!refusal.ok()) return refusal; }")
endfunction()
cmake_language(DEFER CALL _grpc_guard)
