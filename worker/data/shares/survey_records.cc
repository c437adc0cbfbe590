#include "worker/data/shares/survey_records.h"

#include <cstring>
#include <utility>

#include "common/base/status.h"
#include "worker/data/record_bytes.h"

namespace paramo {
namespace {

using record_bytes::Put;
using record_bytes::PutList;
using record_bytes::Take;
using record_bytes::TakeList;

// Added to the label's id if a group follows the features.
constexpr uint32_t kHasGroup = 2;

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
          [] { return absl::OkStatus(); }, /*is_local=*/true};
}

std::string EncodeRecord(const ShareCounts& counts) {
  std::string record;
  PutList(counts.problem, record);
  PutList(counts.blocks, record);
  for (const std::string& label : counts.labels) PutList(label, record);
  if (counts.bad_rows.empty()) return record;
  PutList(std::string(), record);  // no label is empty
  return record + EncodeBadRows(counts.bad_rows);
}

std::string EncodeRecord(const ShareSummary& summary) {
  std::string record;
  Put(summary.train, record);
  Put(summary.held_out, record);
  return record + summary.moments;
}

std::string EncodeRecord(const std::vector<BlockRows>& blocks) {
  std::string record;
  for (const BlockRows& block : blocks) {
    Put(block.totals, record);
    PutList(block.held_out, record);
    PutList(block.held_out_by_id, record);
    PutList(block.distinct.smallest, record);
    PutList(block.ids.smallest, record);
    PutList(block.labelled.smallest, record);
  }
  return record;
}

void AppendToRecord(const StoredExample& example, std::string& record) {
  Label label = example.label;
  if (example.group != 0) label.id += kHasGroup;
  Put(label, record);
  Put(example.weight, record);
  PutList(example.features, record);
  if (example.group != 0) Put(example.group, record);
}

absl::StatusOr<ShareCounts> DecodeCounts(absl::string_view record) {
  ShareCounts counts;
  bool ok = TakeList(record, counts.problem) && TakeList(record, counts.blocks);
  while (ok && !record.empty()) {
    std::string label;
    ok = TakeList(record, label);
    if (label.empty()) {  // the bad rows follow
      ok &= !record.empty();
      break;
    }
    counts.labels.push_back(std::move(label));
  }
  if (!ok) return Malformed();
  PARAMO_ASSIGN_OR_RETURN(counts.bad_rows, DecodeBadRows(record));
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

absl::StatusOr<std::vector<BlockRows>> DecodeRows(absl::string_view record) {
  std::vector<BlockRows> blocks;
  while (!record.empty()) {
    BlockRows& block = blocks.emplace_back();
    if (!Take(record, block.totals) || !TakeList(record, block.held_out) ||
        !TakeList(record, block.held_out_by_id) ||
        !TakeList(record, block.distinct.smallest) ||
        !TakeList(record, block.ids.smallest) ||
        !TakeList(record, block.labelled.smallest) ||
        block.held_out.size() * 8 < block.totals.rows ||
        block.held_out_by_id.size() != block.held_out.size()) {
      return Malformed();
    }
  }
  return blocks;
}

absl::Status DecodeExamples(
    absl::string_view record,
    const std::function<absl::Status(const StoredExample&)>& visit) {
  for (StoredExample example; !record.empty();) {
    if (!Take(record, example.label) || !Take(record, example.weight) ||
        !TakeList(record, example.features)) {
      return Malformed();
    }
    example.group = 0;
    if (example.label.id >= kHasGroup) {
      example.label.id -= kHasGroup;
      if (!Take(record, example.group) || example.group == 0) {
        return Malformed();
      }
    }
    if (example.label.id > 1) return Malformed();
    PARAMO_RETURN_IF_ERROR(visit(example));
  }
  return absl::OkStatus();
}

}  // namespace paramo
