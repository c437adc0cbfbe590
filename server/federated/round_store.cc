#include "server/federated/round_store.h"

#include <algorithm>

#include "common/base/status.h"
#include "server/federated/round_internal.h"

namespace paramo::federated {
namespace {

constexpr size_t kSlabRows = 256;  // 4 MiB, or one row of each update

// From the round's random id on, each member has 2^20 keys: one per phase for
// its contributions, followed by the rows of its update.
uint64_t ContributionKey(const Round& round, size_t member, int phase) {
  return round.id() + (member << 20) + phase;
}
uint64_t UpdateKey(const Round& round, size_t member, size_t offset) {
  return ContributionKey(round, member, 16) + offset / BlobTable::kRowValues;
}

}  // namespace

absl::Status RoundStore::Load() {
  PARAMO_ASSIGN_OR_RETURN(keys_, table_.ListKeys());
  std::sort(keys_.begin(), keys_.end());
  return absl::OkStatus();
}

absl::Status RoundStore::Replay(Round& round) const {
  for (int phase = round.stored().first_phase(); phase <= round.phase();
       ++phase) {
    for (size_t member = 0; member < round.size(); ++member) {
      const uint64_t key = ContributionKey(round, member, phase);
      const bool arrived = phase == round.phase() && round.Awaits(member) &&
                           std::binary_search(keys_.begin(), keys_.end(), key);
      if (!arrived && !round.Passed(member, phase)) continue;
      PARAMO_ASSIGN_OR_RETURN(const auto message, table_.ReadMessage(key));
      v1::SiteContribution contribution;
      if (!contribution.ParseFromString(message) ||
          round.Check(member, phase, contribution) !=
              v1::UploadReply::ACCEPTED) {
        return absl::DataLossError("a stored contribution is damaged");
      }
      round.Record(member, phase, std::move(contribution));
    }
  }
  return absl::OkStatus();
}

absl::Status RoundStore::WriteChunk(const Round& round, size_t member,
                                    size_t offset,
                                    std::span<const float> values) {
  return Write(UpdateKey(round, member, offset), values);
}

absl::Status RoundStore::WriteContribution(
    const Round& round, size_t member,
    const v1::SiteContribution& contribution) {
  return Write(ContributionKey(round, member, round.phase()),
               BlobTable::Pack(contribution.SerializeAsString()));
}

absl::Status RoundStore::Write(uint64_t first, std::span<const float> values) {
  BlobTable::AppendKeys(first, BlobTable::RowsFor(values.size()), keys_);
  return table_.Write(first, values);
}

Updates RoundStore::Read(const Round& round, size_t parameters,
                         std::function<absl::Status()> check) const {
  const std::vector<size_t> members = round.Survivors(v1::PHASE_UPDATE);
  const auto scan = [=, this, &round](const auto& visit) -> absl::Status {
    if (members.empty()) return absl::OkStatus();
    const size_t step =
        std::max<size_t>(kSlabRows / members.size(), 1) * BlobTable::kRowValues;
    std::vector<float> values;
    for (size_t offset = 0; offset < parameters; offset += step) {
      PARAMO_RETURN_IF_ERROR(check());
      const size_t width = std::min(step, parameters - offset);
      const size_t rows = BlobTable::RowsFor(width);
      std::vector<uint64_t> keys;
      for (const size_t member : members) {
        BlobTable::AppendKeys(UpdateKey(round, member, offset), rows, keys);
      }
      PARAMO_RETURN_IF_ERROR(table_.ReadRows(keys, values));
      visit(Slab{offset, width, rows * BlobTable::kRowValues, values.data()});
    }
    return absl::OkStatus();
  };
  return {members.size(), parameters, scan};
}

}  // namespace paramo::federated
