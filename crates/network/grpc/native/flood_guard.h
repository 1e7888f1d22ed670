// Limits what one connection can cost a gRPC server (decision 0065).
//
// A connection belongs to an unauthenticated client until a handler reads a request of a method
// that is not open. Handlers do that only after they have identified the caller. The server parses
// an unauthenticated client's bytes slowly, and stops while the unauthenticated client's streams
// hold too much memory. TCP then slows the sender.
//
// The transport calls all methods under its lock. flood_guard.cmake inserts the calls.

#ifndef RAFTGRID_GUARD_H
#define RAFTGRID_GUARD_H

#include <grpc/support/port_platform.h>

#include <chrono>
#include <string>

#include "absl/status/status.h"
#include "absl/types/optional.h"

#include <grpc/event_engine/event_engine.h>

#include "src/core/lib/channel/channel_args.h"
#include "src/core/lib/iomgr/closure.h"
#include "src/core/lib/slice/slice_buffer.h"

struct grpc_chttp2_stream;
struct grpc_chttp2_transport;

namespace raftgrid {

struct GuardedStream {
  // An estimate of the stream's memory. Zero for the streams of a client.
  size_t held_bytes = 0;
  // False for an open method. Also false if the headers were refused: a handler may still get such
  // a call, and read from it.
  bool needs_identity = false;
};

class Guard {
 public:
  using ContinueReading = void (*)(grpc_chttp2_transport*);

  explicit Guard(grpc_chttp2_transport* transport) : t_(transport) {}
  void Configure(const grpc_core::ChannelArgs& args);

  // Leaves only the next piece of the received bytes in the transport's read buffer.
  void SelectPiece();
  // Returns false if the transport should read from its socket now. Otherwise the guard calls
  // `parse` for the next piece, or `continue_reading` after a pause.
  bool Defers(grpc_iomgr_cb_func parse, ContinueReading continue_reading);

  // An error closes the connection.
  absl::Status OnFrame();
  // Adds a part of a DATA frame to its stream. An error ends the call.
  absl::Status StoreData(grpc_chttp2_stream* s, const grpc_slice& slice);
  void OnStream(grpc_chttp2_stream* s);
  void OnHeaders(grpc_chttp2_stream* s);
  void OnHandlerReads(grpc_chttp2_stream* s);
  void OnStreamFreed(grpc_chttp2_stream* s);

 private:
  using Clock = std::chrono::steady_clock;

  void Charge(Clock::duration cost);
  void Hold(grpc_chttp2_stream* s, size_t bytes);
  Clock::duration NeededPause() const;
  bool PeerHasHungUp() const;
  void Resume();

  grpc_chttp2_transport* const t_;
  bool is_unauthenticated_ = false;
  // The unauthenticated client has hung up, so its remaining frames are not parsed.
  bool is_abandoned_ = false;
  // Paths of the open methods, each with a space before and after it.
  std::string open_paths_;
  size_t message_bytes_max_ = SIZE_MAX;

  // Received and not yet parsed.
  grpc_core::SliceBuffer backlog_;
  size_t header_block_bytes_ = 0;
  // Streams count until they are freed, also after a reset.
  size_t streams_ = 0;
  size_t held_bytes_ = 0;
  // When an unauthenticated client has paid for all that it has sent: the theoretical arrival time
  // of GCRA.
  Clock::time_point paid_at_;

  absl::optional<grpc_event_engine::experimental::EventEngine::TaskHandle> pause_;
  ContinueReading continue_reading_ = nullptr;
};

}  // namespace raftgrid

#endif
