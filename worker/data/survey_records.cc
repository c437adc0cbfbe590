#include "worker/data/survey_records.h"

#include <cstring>

#include "common/base/status.h"

namespace paramo {
namespace {

// Values are stored as they lie in memory, and a list follows its length.
template <typename T>
void Put(const T& value, std::string& out) {
  out.append(reinterpret_cast<const char*>(&value), sizeof(value));
}

template <typename List>
void PutList(const List& items, std::string& out) {
  Put<uint64_t>(items.size(), out);
  for (const auto& item : items) Put(item, out);
}

template <typename T>
bool Take(absl::string_view& in, T& value) {
  if (in.size() < sizeof(value)) return false;
  std::memcpy(&value, in.data(), sizeof(value));
  in.remove_prefix(sizeof(value));
  return true;
}

template <typename List>
bool TakeList(absl::string_view& in, List& items) {
  uint64_t size = 0;
  if (!Take(in, size) || size > in.size() / sizeof(items[0])) return false;
  items.resize(size);
  for (auto& item : items) Take(in, item);
  return true;
}

absl::Status Malformed() {
  return absl::DataLossError("a record of the data survey is malformed");
}

}  // namespace

SurveyExchange LocalExchange(size_t shares) {
  const auto gather = [shares](SurveyTopic,
                               const SurveyExchange::Compute& compute)
      -> absl::StatusOr<std::vector<std::string>> {
    std::vector<std::string> records(shares);
    for (size_t share = 0; share < shares; ++share) {
      PARAMO_ASSIGN_OR_RETURN(records[share], compute(share));
    }
    return records;
  };
  return {gather, [](auto&&...) { return absl::OkStatus(); },
          [](auto...) { return std::optional<std::string>(); },
          [] { return absl::OkStatus(); }};
}

std::string EncodeRecord(const ShareCounts& counts) {
  std::string record;
  PutList(counts.problem, record);
  PutList(counts.blocks, record);
  for (const std::string& label : counts.labels) PutList(label, record);
  return record;
}

std::string EncodeRecord(const ShareSummary& summary) {
  std::string record;
  Put(summary.train, record);
  Put(summary.held_out, record);
  return record + summary.moments;
}

void AppendToRecord(const StoredExample& example, std::string& record) {
  Put(example.label, record);
  Put(example.weight, record);
  PutList(example.features, record);
}

absl::StatusOr<ShareCounts> DecodeCounts(absl::string_view record) {
  ShareCounts counts;
  bool ok = TakeList(record, counts.problem) && TakeList(record, counts.blocks);
  while (ok && !record.empty()) {
    ok = TakeList(record, counts.labels.emplace_back());
  }
  if (!ok) return Malformed();
  return counts;
}

absl::StatusOr<ShareSummary> DecodeSummary(absl::string_view record) {
  ShareSummary summary;
  if (!Take(record, summary.train) || !Take(record, summary.held_out)) {
    return Malformed();
  }
  summary.moments = std::string(record);
  return summary;
}

absl::Status DecodeExamples(
    absl::string_view record,
    const std::function<absl::Status(const StoredExample&)>& visit) {
  for (StoredExample example; !record.empty();) {
    if (!Take(record, example.label) || !Take(record, example.weight) ||
        !TakeList(record, example.features) || example.label.id > 1) {
      return Malformed();
    }
    PARAMO_RETURN_IF_ERROR(visit(example));
  }
  return absl::OkStatus();
}

}  // namespace paramo
