#include "server/service/requests/plan.h"

#include <algorithm>
#include <map>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/types/span.h"
#include "common/base/limits.h"
#include "common/routing/routing.h"
#include "server/shard/decode.h"
#include "server/shard/refusal.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// Of one row that answers a pull; 0 for an unknown table.
size_t AnswerRowBytes(const wire::BundleEntry& entry, const Codec& codec,
                      const TableConfig* table) {
  if (table == nullptr) return 0;
  const wire::Form form(entry.codec);
  return form.RowBytes(codec.row_bytes(table->dim),
                       form.plain() ? 0 : table->SlotFloats());
}

// Hands out the space for decoded keys and row addresses.
class Space {
 public:
  explicit Space(RequestData& data) : data_(data) {}
  absl::Span<Key> Keys(size_t n) {
    keys_ += n;
    return absl::MakeSpan(data_.keys).subspan(keys_ - n, n);
  }
  absl::Span<const float*> Rows(size_t n) {
    rows_ += n;
    return absl::MakeSpan(data_.rows).subspan(rows_ - n, n);
  }

 private:
  RequestData& data_;
  size_t keys_ = 0;
  size_t rows_ = 0;
};

class Planner {
 public:
  Planner(const PlanContext& context, const std::shared_ptr<RequestData>& data,
          ServedRequest& served)
      : context_(context), data_(data), served_(served), space_(*data) {}

  void Add(const wire::SectionView& section, bool is_pull) {
    auto& slots = is_pull ? served_.pull : served_.push;
    auto& replies = is_pull ? served_.pull_replies : served_.push_replies;
    slots.emplace_back();
    slots.back().first = served_.tasks.size();
    ServedSection whole;
    whole.data = data_;
    whole.section = section;
    whole.directory = &(is_pull ? served_.directory.pulls()
                                : served_.directory.pushes())[slots.size() - 1];
    if (is_pull || !section.header.is_bundle()) {
      served_.may_be_cold |=
          std::ranges::any_of(whole.directory->parts, HasBudget);
    }
    whole.is_pull = is_pull;
    whole.follows_push = is_pull && !served_.push.empty();
    whole.deadline = context_.deadline;
    size_t n = section.keys.size / sizeof(Key);
    whole.keys = space_.Keys(n);
    if (!is_pull) {
      whole.rows = space_.Rows(n);
      whole.frame = &data_->frames[slots.size() - 1];
    }

    wire::SectionReply& refused = replies.emplace_back();
    const DecodeError error = is_pull ? ReserveRows(whole) : DecodeError();
    if (section.header.is_bundle() && !section.header.has(wire::kShard)) {
      RefuseWhole(section,
                  absl::InvalidArgumentError("a bundle must name its shard"),
                  wire::Reason::kMalformed, refused);
    } else if (is_pull && section.header.is_refresh() &&
               !section.header.has(wire::kShard)) {
      RefuseWhole(section,
                  absl::InvalidArgumentError(
                      "a refresh must name its shard: LSNs are per shard"),
                  wire::Reason::kUnsupported, refused);
    } else if (!error.status.ok()) {
      RefuseWhole(section, error.status, error.reason, refused);
    } else if (!section.header.has(wire::kShard)) {
      Split(std::move(whole), refused);
    } else if (section.header.shard >= context_.shards.size()) {
      RefuseWhole(
          section,
          absl::InvalidArgumentError(absl::StrCat(
              "shard ", section.header.shard, " of ", context_.shards.size())),
          wire::Reason::kWrongShard, refused);
    } else {
      whole.shard = context_.shards[section.header.shard];
      Submit(std::move(whole));
    }
    slots.back().count = served_.tasks.size() - slots.back().first;
  }

 private:
  void Refuse(wire::SectionReply& reply, const absl::Status& status,
              wire::Reason reason) {
    WriteRefusal(status, reason, context_.counters, reply);
  }

  // Because of its header: of a shard that does not exist, say. The refusal is
  // final and settles a push's number, so it must not be made for a header that
  // was damaged on the way.
  void RefuseWhole(const wire::SectionView& section, const absl::Status& status,
                   wire::Reason reason, wire::SectionReply& refused) {
    const absl::Status crc = wire::CheckCrc(data_->rope, section);
    if (!crc.ok()) return Refuse(refused, crc, wire::Reason::kChecksum);
    Refuse(refused, status, reason);
  }

  static bool HasBudget(const ListedPart& part) {
    return part.table != nullptr && part.table->memory_budget > 0;
  }

  // Reserves the space for the rows of a pull.
  DecodeError ReserveRows(ServedSection& pull) {
    size_t& bytes = served_.pull_bytes.emplace_back();
    size_t keys = 0;
    for (const auto& [entry, table] : pull.directory->parts) {
      const auto codec = CodecOf(entry.codec, /*is_pull=*/true);
      if (!codec.ok()) return {codec.status(), wire::Reason::kCodec};
      bytes += entry.keys * AnswerRowBytes(entry, **codec, table);
      keys += entry.keys;
    }
    if (pull.header().is_refresh()) bytes += wire::RefreshBitmapBytes(keys);
    if (!pull.header().is_bundle()) ListPulledParts(pull);
    return {pull.directory->status, wire::Reason::kMalformed};
  }

  void Submit(ServedSection&& task) {
    task.request = &served_;
    served_.tasks.push_back(std::move(task));
  }

  // A section of any shard mix, from a simple client: it becomes one task per
  // shard, with its own keys and row addresses.
  void Split(ServedSection whole, wire::SectionReply& refused) {
    const wire::SectionHeader& header = whole.header();
    uint32_t shard_count = static_cast<uint32_t>(context_.shards.size());
    const TableConfig* table = context_.view.FindTable(header.table);
    if (table == nullptr) {
      return Refuse(
          refused,
          absl::NotFoundError(absl::StrCat("no table with id ", header.table,
                                           "; list the tables")),
          wire::Reason::kUnknownTable);
    }
    if (header.session != kNoSession || header.end_of_clock()) {
      return Refuse(refused,
                    absl::InvalidArgumentError(
                        "a section with a session or an end of clock must name "
                        "its shard: sequence numbers are per shard"),
                    wire::Reason::kUnsupported);
    }
    DecodeError error = DecodeSplit(whole, *table);
    if (!error.status.ok()) {
      return Refuse(refused, error.status, error.reason);
    }
    std::map<ShardId, std::vector<size_t>> parts;
    for (size_t i = 0; i < whole.keys.size(); ++i) {
      parts[ShardOf(header.table, whole.keys[i], shard_count)].push_back(i);
    }
    if (Redirected(parts, refused)) return;
    // The parts take the same space, in shard order.
    std::vector<Key> keys(whole.keys.begin(), whole.keys.end());
    std::vector<const float*> rows(whole.rows.begin(), whole.rows.end());
    size_t at = 0;
    for (const auto& [shard, indices] : parts) {
      ServedSection part = Part(whole, shard, at, indices.size());
      for (size_t i = 0; i < indices.size(); ++i) {
        part.keys[i] = keys[indices[i]];
        if (part.is_pull) {
          // Relative to the section's values; ServedRequest::Run adds those.
          part.outs.push_back(reinterpret_cast<uint8_t*>(
              indices[i] * whole.parts[0].row_bytes));
        } else {
          part.rows[i] = rows[indices[i]];
        }
      }
      at += indices.size();
      Submit(std::move(part));
    }
  }

  static DecodeError DecodeSplit(ServedSection& whole,
                                 const TableConfig& table) {
    absl::Status crc = wire::CheckCrc(whole.data->rope, whole.section);
    if (!crc.ok()) return {crc, wire::Reason::kChecksum};
    if (whole.keys.empty()) {
      return {absl::InvalidArgumentError("no keys"), wire::Reason::kKeys};
    }
    const Rope& rope = whole.data->rope;
    ListParts(whole);
    TablePart& part = whole.parts[0];
    DecodeError error = DecodeKeyBlock(rope, part);
    if (!error.status.ok() || whole.is_pull) return error;
    error = CheckExtras(part, table);
    if (error.status.ok()) {
      error = DecodeRows(rope, part, table.dim, table.SlotFloats());
    }
    if (!error.status.ok()) return error;
    // Here and not only per shard, so that no other shard applies its part.
    return CheckValues(part, table);
  }

  ServedSection Part(const ServedSection& whole, ShardId shard, size_t at,
                     size_t n) {
    ServedSection part;
    part.data = whole.data;
    part.section = whole.section;
    part.section.header.shard = shard;
    part.section.header.present &= ~wire::kCrc32c;  // checked as a whole
    part.is_pull = whole.is_pull;
    part.follows_push = whole.follows_push;
    part.deadline = whole.deadline;
    part.decoded = true;
    part.shard = context_.shards[shard];
    part.keys = whole.keys.subspan(at, n);
    if (!whole.is_pull) part.rows = whole.rows.subspan(at, n);
    const TablePart& all = whole.parts[0];
    TablePart& own = part.parts.emplace_back();
    own.entry = all.entry;
    own.keys = part.keys;
    own.rows = part.rows;
    own.codec = all.codec;
    own.row_bytes = all.row_bytes;
    own.lr_scale = all.lr_scale;
    own.seams = all.seams;
    own.out_dim = all.out_dim;
    return part;
  }

  bool Redirected(const std::map<ShardId, std::vector<size_t>>& parts,
                  wire::SectionReply& refused) {
    bool elsewhere = false;
    for (const auto& [shard, indices] : parts) {
      elsewhere |=
          context_.view.shards[shard].config.primary != context_.server_id;
    }
    if (!elsewhere) return false;
    Refuse(refused,
           absl::AbortedError("keys of other servers; nothing was done: send "
                              "each shard's keys to the address given for it"),
           wire::Reason::kWrongShard);
    redirects_ += parts.size();
    if (redirects_ > kRedirectsMax) {
      refused.message =
          "keys of other servers, more than one answer has addresses for; "
          "nothing was done: send fewer sections";
      return true;
    }
    for (const auto& [shard, indices] : parts) {
      refused.redirects.push_back({shard, context_.view.shards[shard].address});
    }
    return true;
  }

  const PlanContext& context_;
  const std::shared_ptr<RequestData>& data_;
  ServedRequest& served_;
  Space space_;
  size_t redirects_ = 0;  // of all sections
};

}  // namespace

void PlanSections(const PlanContext& context,
                  const std::shared_ptr<RequestData>& data,
                  ServedRequest& served) {
  const wire::RequestView& request = served.view;
  // Tasks must not move once a shard has them: reserve the most there can be.
  size_t tasks = 0;
  auto count = [&](const wire::SectionView& section) {
    size_t n = section.keys.size / sizeof(Key);
    tasks += section.header.has(wire::kShard)
                 ? 1
                 : std::min(n, context.shards.size());
  };
  for (const wire::SectionView& section : request.push) count(section);
  for (const wire::SectionView& section : request.pull) count(section);
  served.tasks.reserve(tasks);
  served.push.reserve(request.push.size());
  served.pull.reserve(request.pull.size());
  served.push_replies.reserve(request.push.size());
  served.pull_replies.reserve(request.pull.size());
  served.pull_bytes.reserve(request.pull.size());

  Planner planner(context, data, served);
  for (const wire::SectionView& section : request.push) {
    planner.Add(section, /*is_pull=*/false);
  }
  for (const wire::SectionView& section : request.pull) {
    planner.Add(section, /*is_pull=*/true);
  }
}

void ListPulledParts(SectionTask& pull) {
  if (!pull.parts.empty()) return;
  ListParts(pull);
  size_t offset = 0;
  for (size_t i = 0; i < pull.parts.size(); ++i) {
    TablePart& part = pull.parts[i];
    const TableConfig* table = pull.directory->parts[i].table;
    part.codec = *CodecOf(part.entry.codec, /*is_pull=*/true);
    part.row_bytes = AnswerRowBytes(part.entry, *part.codec, table);
    part.out_dim = table == nullptr ? 0 : table->dim;
    part.out_offset = offset;
    offset += part.keys.size() * part.row_bytes;
  }
}

size_t PulledBytes(const wire::RequestView& request,
                   const RequestDirectory& directory) {
  size_t bytes = 0;
  for (size_t i = 0; i < request.pull.size(); ++i) {
    for (const auto& [entry, table] : directory.pulls()[i].parts) {
      const auto codec = CodecOf(entry.codec, /*is_pull=*/true);
      if (!codec.ok()) continue;  // refused
      bytes += entry.keys * AnswerRowBytes(entry, **codec, table);
    }
    const wire::SectionView& section = request.pull[i];
    if (section.header.is_refresh()) {
      bytes += wire::RefreshBitmapBytes(section.keys.size / sizeof(Key));
    }
  }
  return bytes;
}

}  // namespace paramo
