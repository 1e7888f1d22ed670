#include "flood_guard.h"

#include <poll.h>

#include <algorithm>
#include <atomic>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"

#include "src/core/ext/transport/chttp2/transport/internal.h"
#include "src/core/lib/gprpp/status_helper.h"
#include "src/core/lib/iomgr/combiner.h"
#include "src/core/lib/iomgr/endpoint.h"
#include "src/core/lib/iomgr/exec_ctx.h"

namespace raftgrid {
namespace {

using std::chrono::microseconds;
using std::chrono::milliseconds;

// The option of the server that lists the open methods. crates/network/rpc/src/serve.rs sets it.
constexpr char kOpenPathsOption[] = "raftgrid.open_paths";

// Limits of each connection.
constexpr size_t kPieceBytes = 128 << 10;
constexpr size_t kStreamsMax = 20000;
// Far above the 16 KiB at which gRPC refuses a call. It would parse the rest without end.
constexpr size_t kHeaderBlockBytesMax = 128 << 10;
constexpr size_t kOpenMessageBytesMax = 16 << 10;

// Limits of an unauthenticated client's connection.
constexpr size_t kUnauthenticatedPieceBytes = 256;
constexpr size_t kUnauthenticatedHeldBytesMax = 3 << 20;
constexpr size_t kUnauthenticatedBacklogBytesMax = 1 << 20;
constexpr milliseconds kStreamCost{10};
constexpr microseconds kFrameCost{500};
constexpr microseconds kByteCost{10};
constexpr milliseconds kBurst{250};
// With more paused connections than this, all of them share the rate of this many.
constexpr int kUnauthenticatedAtFullRate = 16;

// While all unauthenticated clients together hold this much, each may hold only enough for its
// first calls.
constexpr size_t kAllUnauthenticatedHeldBytesMax = 16 << 20;
constexpr size_t kFirstCallsBytes = 64 << 10;

// Memory of a call without its headers and messages.
constexpr size_t kStreamBytes = 16 << 10;
// How often a paused connection looks whether it may continue, or was closed.
constexpr milliseconds kPauseMax{100};

constexpr size_t kFrameHeadBytes = 9;
// A message begins with a flag and its length.
constexpr size_t kPrefixBytes = 5;

std::atomic<int> paused_connections{0};
std::atomic<size_t> all_unauthenticated_held_bytes{0};

}  // namespace

void Guard::Configure(const grpc_core::ChannelArgs& args) {
  if (t_->is_client) return;
  is_unauthenticated_ = true;
  open_paths_ = absl::StrCat(" ", args.GetString(kOpenPathsOption).value_or(""), " ");
  const int limit = args.GetInt(GRPC_ARG_MAX_RECEIVE_MESSAGE_LENGTH)
                        .value_or(GRPC_DEFAULT_MAX_RECV_MESSAGE_LENGTH);
  if (limit >= 0) message_bytes_max_ = limit;
  // Otherwise a client that never acknowledges the settings may send 16 MiB of headers for each
  // call.
  t_->settings[GRPC_ACKED_SETTINGS][GRPC_CHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE] =
      t_->settings[GRPC_LOCAL_SETTINGS][GRPC_CHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE];
}

void Guard::SelectPiece() {
  grpc_slice_buffer *read = &t_->read_buffer, *backlog = backlog_.c_slice_buffer();
  if (t_->is_client ||
      (!is_unauthenticated_ && backlog->length == 0 && read->length <= kPieceBytes))
    return;
  grpc_slice_buffer_move_into(read, backlog);
  if (backlog->length == 0) return;
  if (!is_unauthenticated_) {
    grpc_slice_buffer_move_first(backlog, std::min(backlog->length, kPieceBytes), read);
    return;
  }
  // A copy, because a stream that keeps one byte of a slice keeps all of it.
  const size_t bytes = std::min(backlog->length, kUnauthenticatedPieceBytes);
  grpc_slice piece = grpc_slice_malloc_large(bytes);
  grpc_slice_buffer_move_first_into_buffer(backlog, bytes, GRPC_SLICE_START_PTR(piece));
  grpc_slice_buffer_add(read, piece);
  Charge(kByteCost * bytes);
}

bool Guard::Defers(grpc_iomgr_cb_func parse, ContinueReading continue_reading) {
  // On a closed connection, `parse` only releases the transport.
  const bool is_closed = !t_->closed_with_error.ok();
  const Clock::duration pause = is_closed ? Clock::duration::zero() : NeededPause();
  const bool needs_pause = pause > Clock::duration::zero();
  // A paused connection doesn't read, so it wouldn't notice the end of its peer.
  if (needs_pause && is_unauthenticated_ && PeerHasHungUp()) is_abandoned_ = true;
  if (needs_pause && !is_abandoned_) {
    ++paused_connections;
    continue_reading_ = continue_reading;
    pause_ = t_->event_engine->RunAfter(std::min<Clock::duration>(pause, kPauseMax), [this] {
      grpc_core::ApplicationCallbackExecCtx callback_context;
      grpc_core::ExecCtx context;
      t_->combiner->Run(grpc_core::NewClosure([this](absl::Status) { Resume(); }),
                        absl::OkStatus());
    });
    return true;
  }
  if (!is_closed && backlog_.Length() == 0) return false;
  GRPC_CLOSURE_INIT(&t_->read_action_locked, parse, t_, grpc_schedule_on_exec_ctx);
  grpc_core::ExecCtx::Run(DEBUG_LOCATION, &t_->read_action_locked, absl::OkStatus());
  return true;
}

Guard::Clock::duration Guard::NeededPause() const {
  if (streams_ >= kStreamsMax) return kPauseMax;
  if (!is_unauthenticated_) return Clock::duration::zero();
  const bool is_crowded = all_unauthenticated_held_bytes >= kAllUnauthenticatedHeldBytesMax;
  if (held_bytes_ >= (is_crowded ? kFirstCallsBytes : kUnauthenticatedHeldBytesMax))
    return kPauseMax;
  return paid_at_ - Clock::now() - kBurst;
}

bool Guard::PeerHasHungUp() const {
  pollfd socket{grpc_endpoint_get_fd(t_->ep), POLLRDHUP, 0};
  return poll(&socket, 1, 0) > 0;
}

void Guard::Resume() {
  --paused_connections;
  pause_.reset();
  continue_reading_(t_);
}

void Guard::Charge(Clock::duration cost) {
  if (!is_unauthenticated_) return;
  const Clock::time_point now = Clock::now();
  paid_at_ = std::max(paid_at_, now) + cost;
  // The burst is never reduced, so that a user's new connection gets through a flood.
  if (paid_at_ > now + kBurst) paid_at_ += cost * (paused_connections / kUnauthenticatedAtFullRate);
}

void Guard::Hold(grpc_chttp2_stream* s, size_t bytes) {
  s->guarded.held_bytes += bytes;
  held_bytes_ += bytes;
  if (is_unauthenticated_) all_unauthenticated_held_bytes += bytes;
}

absl::Status Guard::OnFrame() {
  if (t_->is_client) return absl::OkStatus();
  if (is_abandoned_) return GRPC_ERROR_CREATE("The client has hung up without an identity");
  Charge(kFrameCost);
  if (t_->incoming_frame_type != GRPC_CHTTP2_FRAME_CONTINUATION) header_block_bytes_ = 0;
  if (t_->incoming_frame_type == GRPC_CHTTP2_FRAME_HEADER ||
      t_->incoming_frame_type == GRPC_CHTTP2_FRAME_CONTINUATION) {
    header_block_bytes_ += kFrameHeadBytes + t_->incoming_frame_size;
  }
  if (header_block_bytes_ > kHeaderBlockBytesMax)
    return GRPC_ERROR_CREATE("The headers of a call are too long");
  if (is_unauthenticated_ && backlog_.Length() > kUnauthenticatedBacklogBytesMax) {
    return GRPC_ERROR_CREATE("The client sends too much without an identity");
  }
  return absl::OkStatus();
}

void Guard::OnStream(grpc_chttp2_stream* s) {
  ++streams_;
  Hold(s, kStreamBytes);
  Charge(kStreamCost);
}

void Guard::OnHeaders(grpc_chttp2_stream* s) {
  if (t_->is_client) return;
  const bool is_first = s->header_frames_received == 0;
  grpc_metadata_batch& headers =
      is_first ? s->initial_metadata_buffer : s->trailing_metadata_buffer;
  // The server copies the headers for the handler.
  if (is_unauthenticated_) Hold(s, 3 * headers.TransportSize());
  const grpc_core::Slice* path = headers.get_pointer(grpc_core::HttpPathMetadata());
  if (is_first && path != nullptr) {
    s->guarded.needs_identity =
        !absl::StrContains(open_paths_, absl::StrCat(" ", path->as_string_view(), " "));
  }
}

absl::Status Guard::StoreData(grpc_chttp2_stream* s, const grpc_slice& slice) {
  // gRPC empties the buffer of a failed call, so what follows can begin in the middle of a message.
  if (!t_->is_client && s->seen_error) return absl::OkStatus();
  const size_t bytes = GRPC_SLICE_LENGTH(slice);
  // The buffer joins short copies. Otherwise each frame of one byte would take a slice.
  grpc_slice_buffer_add(&s->frame_storage, bytes <= GRPC_SLICE_INLINED_SIZE
                                               ? grpc_slice_dup(slice)
                                               : grpc_core::CSliceRef(slice));
  if (t_->is_client) return absl::OkStatus();
  if (is_unauthenticated_) Hold(s, bytes + kUnauthenticatedPieceBytes);

  // gRPC compares the length of a message with its limit only after it has received all of it.
  if (s->frame_storage.length < kPrefixBytes) return absl::OkStatus();
  uint8_t prefix[kPrefixBytes];
  grpc_slice_buffer_copy_first_into_buffer(&s->frame_storage, kPrefixBytes, prefix);
  size_t length = 0;
  for (size_t at = 1; at < kPrefixBytes; ++at) length = length << 8 | prefix[at];
  const size_t limit = s->guarded.needs_identity ? message_bytes_max_ : kOpenMessageBytesMax;
  if (length <= limit) return absl::OkStatus();

  grpc_slice_buffer_reset_and_unref(&s->frame_storage);
  absl::Status error = GRPC_ERROR_CREATE(
      absl::StrCat("Received message larger than max (", length, " vs. ", limit, ")"));
  grpc_core::StatusSetInt(&error, grpc_core::StatusIntProperty::kStreamId, s->id);
  grpc_core::StatusSetInt(&error, grpc_core::StatusIntProperty::kRpcStatus,
                          GRPC_STATUS_RESOURCE_EXHAUSTED);
  return error;
}

void Guard::OnHandlerReads(grpc_chttp2_stream* s) {
  if (!is_unauthenticated_ || !s->guarded.needs_identity) return;
  is_unauthenticated_ = false;
  all_unauthenticated_held_bytes -= held_bytes_;
  if (pause_.has_value() && t_->event_engine->Cancel(*pause_)) Resume();
}

void Guard::OnStreamFreed(grpc_chttp2_stream* s) {
  if (s->guarded.held_bytes == 0) return;
  --streams_;
  held_bytes_ -= s->guarded.held_bytes;
  if (is_unauthenticated_) all_unauthenticated_held_bytes -= s->guarded.held_bytes;
}

}  // namespace raftgrid
