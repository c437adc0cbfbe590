#include "common/transport/client/state_delta.h"

#include <google/protobuf/io/coded_stream.h>
#include <google/protobuf/wire_format_lite.h>

#include <string_view>
#include <unordered_map>
#include <utility>
#include <vector>

#include "common/base/limits.h"
#include "common/wire/seal.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

// A watcher that is further behind gets the whole state.
constexpr size_t kStateDeltasMax = 64;

std::string WithSeal(std::string bytes) {
  const size_t size = bytes.size();
  bytes.resize(size + wire::kSealBytes);
  wire::Seal(reinterpret_cast<uint8_t*>(bytes.data()), size);
  return bytes;
}

wire::SealState ParseSealedState(const std::string& bytes,
                                 v1::ClusterState& state) {
  Rope rope = Rope::FromString(bytes);
  const wire::SealState seal = wire::TakeSeal(rope);
  const bool parsed =
      seal != wire::SealState::kBroken &&
      state.ParseFromArray(bytes.data(), static_cast<int>(rope.size()));
  return parsed ? seal : wire::SealState::kBroken;
}

// Cuts a serialized state into its fields, and each job into its own fields.
std::vector<std::string_view> SplitStateFields(std::string_view bytes) {
  using Format = google::protobuf::internal::WireFormatLite;
  google::protobuf::io::CodedInputStream input(
      reinterpret_cast<const uint8_t*>(bytes.data()),
      static_cast<int>(bytes.size()));
  std::vector<std::string_view> fields;
  size_t begin = 0;
  size_t job_end = 0;
  while (const uint32_t tag = input.ReadTag()) {
    const bool is_job =
        begin >= job_end &&
        Format::GetTagFieldNumber(tag) == v1::ClusterState::kJobsFieldNumber;
    uint32_t length = 0;
    if (!(is_job ? input.ReadVarint32(&length)
                 : Format::SkipField(&input, tag))) {
      break;
    }
    const auto end = static_cast<size_t>(input.CurrentPosition());
    if (is_job) job_end = end + length;
    fields.push_back(bytes.substr(begin, end - begin));
    begin = end;
  }
  if (begin < bytes.size()) fields.push_back(bytes.substr(begin));
  return fields;
}

void DiffStates(std::string_view before, std::string_view after,
                v1::StateDelta& delta) {
  std::unordered_map<std::string_view, uint32_t> offsets;
  for (const std::string_view field : SplitStateFields(before)) {
    offsets.emplace(field, static_cast<uint32_t>(field.data() - before.data()));
  }
  v1::StateDelta::Piece* piece = delta.add_pieces();
  for (const std::string_view field : SplitStateFields(after)) {
    const auto length = static_cast<uint32_t>(field.size());
    if (piece->literal().empty() &&
        before.substr(piece->offset() + piece->length()).starts_with(field)) {
      piece->set_length(piece->length() + length);
    } else if (const auto found = offsets.find(field); found != offsets.end()) {
      piece = delta.add_pieces();
      piece->set_offset(found->second);
      piece->set_length(length);
    } else {
      piece->mutable_literal()->append(field);
    }
  }
}

bool ApplyStateDelta(const v1::StateDelta& delta, std::string& bytes) {
  std::string result;
  for (const v1::StateDelta::Piece& piece : delta.pieces()) {
    if (size_t{piece.offset()} + piece.length() > bytes.size()) return false;
    result.append(bytes, piece.offset(), piece.length());
    result.append(piece.literal());
    if (result.size() > kControlMessageBytesMax) return false;
  }
  bytes = std::move(result);
  return true;
}

}  // namespace

std::string StateEncoder::Add(const v1::ClusterState& state) {
  std::string whole = WithSeal(state.SerializeAsString());
  MutexLock lock(mu_);
  if (!whole_.empty()) {
    v1::ClusterState message;
    DiffStates(whole_, whole, *message.add_deltas());
    steps_[version_] = {state.version(), message.SerializeAsString()};
    step_bytes_ += steps_[version_].bytes.size();
  }
  while (steps_.size() > kStateDeltasMax || step_bytes_ > whole.size()) {
    step_bytes_ -= steps_.begin()->second.bytes.size();
    steps_.erase(steps_.begin());
  }
  version_ = state.version();
  whole_ = whole;
  return whole;
}

// Concatenated messages parse as one with all their deltas.
std::shared_ptr<const std::string> StateEncoder::Between(uint64_t from,
                                                         uint64_t to) const {
  std::string bytes;
  MutexLock lock(mu_);
  while (from != to) {
    const auto step = steps_.find(from);
    if (step == steps_.end()) return nullptr;
    bytes += step->second.bytes;
    from = step->second.to;
  }
  return std::make_shared<const std::string>(WithSeal(std::move(bytes)));
}

void StateEncoder::Clear() {
  MutexLock lock(mu_);
  whole_.clear();
  steps_.clear();
  step_bytes_ = 0;
}

bool StateDecoder::Advance(std::string message, v1::ClusterState& parsed) {
  if (ParseSealedState(message, parsed) == wire::SealState::kBroken ||
      parsed.deltas_size() > static_cast<int>(kStateDeltasMax)) {
    return false;
  }
  if (parsed.deltas().empty()) whole_ = std::move(message);
  for (const v1::StateDelta& delta : parsed.deltas()) {
    if (!ApplyStateDelta(delta, whole_)) return false;
  }
  return true;
}

bool StateDecoder::Skip(std::string message) {
  v1::ClusterState parsed;
  return Advance(std::move(message), parsed);
}

bool StateDecoder::Decode(std::string message, v1::ClusterState& state) {
  if (!Advance(std::move(message), state)) return false;
  if (state.deltas().empty()) return true;
  return ParseSealedState(whole_, state) == wire::SealState::kIntact &&
         state.deltas().empty();
}

}  // namespace paramo
