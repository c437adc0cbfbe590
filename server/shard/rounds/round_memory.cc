#include "server/shard/rounds/round_memory.h"

#include <span>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/hash/crc32c.h"

namespace paramo {
namespace {

// Its number 4, KeyNumbers up to 48, and RoundMean 40 and ClosedRound 4.
constexpr size_t kGroupingBytesPerKey = 96;

bool IsWhole(const Contribution& part) {
  if (!part.crc32c.has_value()) return true;  // it never left memory
  const Piece bytes = part.data->rope.pieces()[0];
  return Crc32c(bytes.data, bytes.size) == *part.crc32c;
}

// All keys come first, which keeps them aligned. Adjacent rows form one piece.
std::vector<iovec> ListSpilledPieces(const Contribution& contribution) {
  std::vector<iovec> pieces;
  const void* end = nullptr;
  const auto add = [&](const void* data, size_t bytes) {
    if (bytes == 0) return;
    if (data != end) pieces.push_back({const_cast<void*>(data), 0});
    pieces.back().iov_len += bytes;
    end = static_cast<const char*>(data) + bytes;
  };
  for (const ContributedRows& part : contribution.parts) {
    add(part.keys.data(), part.keys.size() * sizeof(Key));
  }
  for (const ContributedRows& part : contribution.parts) {
    for (const float* row : part.rows) add(row, part.row_bytes);
  }
  return pieces;
}

}  // namespace

bool RoundMemory::HasRoom(size_t bytes) const {
  return !IsHalfFull() || file_ == nullptr || file_->HasRoom(bytes);
}

void RoundMemory::Keep(Contribution& contribution) {
  for (const ContributedRows& part : contribution.parts) {
    contribution.bytes += part.keys.size() * (sizeof(Key) + part.row_bytes);
  }
  // Of a record, or the store: nobody has counted it yet.
  RequestData& data = *contribution.data;
  if (data.charge.empty())
    held_.TryCharge(data.rope.pinned_bytes(), data.charge);
  if (data.charge.empty() || IsHalfFull()) return Spill(contribution);
  const size_t grouping = contribution.CountKeys() * kGroupingBytesPerKey;
  if (held_.held() + grouping <= held_.bytes_max() / 4) {
    held_.TryCharge(grouping, contribution.grouping);
  }
}

void RoundMemory::Spill(Contribution& contribution) {
  if (file_ == nullptr) return;
  const std::shared_ptr<uint8_t[]> memory = file_->Allocate(contribution.bytes);
  if (memory == nullptr) return;
  if (!file_->Write(memory.get(), ListSpilledPieces(contribution))) return;
  const size_t count = contribution.CountKeys();
  auto moved = std::make_shared<RequestData>();
  moved->rows.reserve(count);
  uint8_t* next = memory.get() + count * sizeof(Key);
  for (ContributedRows& part : contribution.parts) {
    const size_t first = moved->rows.size();
    Key* keys = reinterpret_cast<Key*>(memory.get()) + first;
    for (size_t row = 0; row < part.rows.size(); ++row) {
      moved->rows.push_back(reinterpret_cast<const float*>(next));
      next += part.row_bytes;
    }
    part.keys = {keys, part.keys.size()};
    part.rows = std::span(moved->rows).subspan(first);
    part.seams.reset();
  }
  moved->rope =
      Rope({{memory.get(), contribution.bytes}}, memory, /*pinned_bytes=*/0);
  contribution.crc32c = Crc32c(memory.get(), contribution.bytes);
  contribution.data = std::move(moved);
}

absl::Status RoundMemory::Check(const RoundBuffer& rounds, WorkerClock round) {
  const auto steps = rounds.rounds().find(round);
  if (steps == rounds.rounds().end()) return absl::OkStatus();
  for (const auto& [worker, step] : steps->second.steps) {
    for (const Contribution& part : step.contributions) {
      if (IsWhole(part)) continue;
      return absl::DataLossError(absl::StrCat("what worker ", worker,
                                              " contributed to round ", round,
                                              " was damaged on the disk"));
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo
