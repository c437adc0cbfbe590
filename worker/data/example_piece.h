// How a reader hands over the examples that it parses on several threads.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>

#include "absl/status/status.h"
#include "common/features/example.h"
#include "common/threads/threads.h"
#include "worker/data/formats/bad_row.h"

namespace paramo {

// Receives a run of consecutive examples. A reader calls the methods in the
// order below, and then reuses the object. After Seal, the reader may also
// discard the examples, so only the methods after Seal may have outside
// effects.
class ExamplePiece {
 public:
  virtual ~ExamplePiece() = default;

  // These run on any thread, while other pieces are filled or accepted. The
  // texts that `example` points to stay valid through Finish.
  virtual void Clear() = 0;
  virtual void Add(const Example& example) = 0;
  virtual void Seal() {}

  // These run on the reader's calling thread, in the order of the file. An
  // error stops the reader. Accept is called for each example that was added.
  virtual absl::Status Accept(size_t /*index*/, const Position&) {
    return absl::OkStatus();
  }
  // Called instead for each bad row, if ExampleFormat::max_bad_rows allows any.
  // The piece enforces that limit.
  virtual absl::Status Skip(const BadRow& row, const Position& position) {
    return position.Error(row.problem);
  }
  // Not called for a piece that ends in an error. `progress` estimates
  // the fraction of the block that has been read, and is 0 for a pipe.
  virtual absl::Status Finish(double /*progress*/) { return absl::OkStatus(); }
};

// Where pieces begin does not depend on `threads`.
struct PieceSink {
  std::function<std::unique_ptr<ExamplePiece>()> make_piece;  // on any thread
  Threads threads = {};
  size_t text_bytes = size_t{128} << 10;  // of a piece; fits in the L2 cache
  // Whether to end a piece and finish all pieces whenever a pipe pauses.
  bool is_prompt = false;
};

using BadRowSink = std::function<absl::Status(const BadRow&, const Position&)>;

// Passes the examples of all pieces to `sink` and their bad rows to `skip`, in
// order. Without `skip`, a bad row is an error.
PieceSink OneByOne(ExampleSink sink, BadRowSink skip = nullptr);

}  // namespace paramo
