// A run is an immutable file with the hashes of the keys of some erasures. The
// runs of a log are the same in a cluster and in every store. See
// docs/formats/erasures.md.
#pragma once

#include <compare>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"

namespace paramo::erasure {

// Returns what a run has in place of an erased key.
uint64_t HashKey(uint64_t cluster_id, uint64_t key);

struct Erasure {
  uint64_t id = 0;        // random, not 0
  uint64_t previous = 0;  // the id of the log's erasure before it, or 0
  int64_t unix_ms = 0;    // 0 unless release 0.11.0 recorded it
};

// The halves of the hash keep the size at 12 bytes.
struct Entry {
  uint32_t low = 0;
  uint32_t high = 0;
  uint32_t erasure = 0;  // the index of the key's last erasure in the run

  uint64_t hash() const { return uint64_t{high} << 32U | low; }
};

struct RunName {
  uint64_t cluster_id = 0;
  uint64_t first = 0;  // the ids of its first and last erasure
  uint64_t last = 0;

  static std::optional<RunName> Parse(std::string_view text);
  std::string ToString() const;

  friend auto operator<=>(const RunName&, const RunName&) = default;
};

struct RunHeader {
  uint64_t cluster_id = 0;        // which is the salt of the hashes
  std::vector<Erasure> erasures;  // oldest first; at least one
  uint64_t keys = 0;

  RunName name() const {
    return {cluster_id, erasures.front().id, erasures.back().id};
  }
};

struct Run {
  // Returns the run of one erasure. `hashes` may have any order and repeats.
  static Run Of(uint64_t cluster_id, Erasure erasure,
                std::vector<uint64_t> hashes);

  RunHeader header;
  std::vector<Entry> entries;  // ascending by hash, and distinct
};

// A key of both runs gets one entry, that of `newer`.
Run MergeRuns(const Run& older, const Run& newer);

std::string EncodeRun(const Run& run);
std::string EncodeRunHeader(const RunHeader& header);

// Fills `out` with a part of the file.
using ReadPart =
    absl::FunctionRef<absl::Status(uint64_t offset, std::span<char> out)>;

// Errors of the functions below: those of their callbacks
//                                DATA_LOSS            the file is damaged
//                                FAILED_PRECONDITION  it has a newer format
absl::StatusOr<RunHeader> ReadRunHeader(ReadPart read, uint64_t file_bytes);

// Passes the entries on in pieces of about 1 MiB. They are verified only when
// the call has returned their checksum, with which the file ends.
absl::StatusOr<uint32_t> ReadRunEntries(
    ReadPart read, const RunHeader& header,
    absl::FunctionRef<absl::Status(std::span<const Entry>)> visit);

}  // namespace paramo::erasure
