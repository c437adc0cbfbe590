#include "server/service/requests/hint_service.h"

#include <algorithm>
#include <map>
#include <span>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/container/flat_hash_set.h"
#include "absl/strings/str_cat.h"
#include "common/base/mutex.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/routing/routing.h"
#include "common/wire/hint_limits.h"
#include "paramo/v1/hints.pb.h"

namespace paramo {
namespace {

absl::Status ParseAnnouncement(const std::string& bytes,
                               v1::AnnounceRequest& request) {
  const auto too_large = [] {
    return absl::InvalidArgumentError(
        absl::StrCat("an announcement has at most ", wire::kHintKeysMax,
                     " keys and ", wire::kHintPartsMax, " parts"));
  };
  if (bytes.size() > size_t{wire::kHintKeysMax} * 10) return too_large();
  if (!request.ParseFromString(bytes)) {
    return absl::InvalidArgumentError("the request is not an AnnounceRequest");
  }
  const int parts = request.counts_size();
  if (request.keys_size() > wire::kHintKeysMax || parts > wire::kHintPartsMax) {
    return too_large();
  }
  if (request.shards_size() != parts || request.tables_size() != parts ||
      absl::c_accumulate(request.counts(), int64_t{0}) != request.keys_size()) {
    return absl::InvalidArgumentError(
        "shards, tables and counts must have one entry for each part, and the "
        "counts must add up to the number of keys");
  }
  return absl::OkStatus();
}

absl::Status CheckAnnouncedTables(const tls::Identity& caller,
                                  const v1::AnnounceRequest& request,
                                  const ClusterView& view) {
  if (!caller.authenticated()) return absl::OkStatus();
  for (const TableId id : request.tables()) {
    if (const TableConfig* table = view.FindTable(id)) {
      PARAMO_RETURN_IF_ERROR(caller.CheckName(table->name));
    }
  }
  return absl::OkStatus();
}

// Leaves out the parts of unknown tables, and those with another shard's keys.
std::map<ShardId, std::vector<Announcement::Part>> PartsByShard(
    const v1::AnnounceRequest& request, const ClusterView& view,
    uint32_t shard_count) {
  std::map<ShardId, std::vector<Announcement::Part>> parts;
  std::span<const Key> rest = SpanOf(request.keys());
  for (int i = 0; i < request.counts_size(); ++i) {
    const ShardId shard = request.shards(i);
    const TableId table = request.tables(i);
    const std::span<const Key> keys = rest.first(request.counts(i));
    rest = rest.subspan(keys.size());
    const auto belongs = [&](Key key) {
      return ShardOf(table, key, shard_count) == shard;
    };
    if (shard < shard_count && view.FindTable(table) != nullptr &&
        absl::c_all_of(keys, belongs)) {
      parts[shard].push_back({table, keys});
    }
  }
  return parts;
}

}  // namespace

// Shared by the shards' tasks. It responds when the last one has ended.
class HintService::Call {
 public:
  explicit Call(std::shared_ptr<SideCall> call) : call_(std::move(call)) {}
  ~Call() {
    charge = BudgetCharge();
    if (!status.ok()) {
      call_->Finish(status);
      return;
    }
    v1::AnnounceReply reply;
    for (const TableId table : evicted_) reply.add_evicted_tables(table);
    call_->Finish(
        status, std::make_shared<const std::string>(reply.SerializeAsString()));
  }

  const tls::Identity& caller() const { return call_->identity(); }

  // Runs on the shard's strand.
  void NoteEvicted(const Shard& shard, const Announcement& announcement) {
    const MutexLock lock(mu_);
    for (const Announcement::Part& part : announcement.parts) {
      const TableShard* table = shard.table(part.table);
      if (table != nullptr && table->has_cold()) evicted_.insert(part.table);
    }
  }

  v1::AnnounceRequest request;
  BudgetCharge charge;
  absl::Status status;

 private:
  const std::shared_ptr<SideCall> call_;
  Mutex mu_;
  absl::flat_hash_set<TableId> evicted_ ABSL_GUARDED_BY(mu_);
};

HintService::HintService(MetricsRegistry& metrics, Options options)
    : options_(std::move(options)),
      memory_(options_.memory_bytes),
      denials_(metrics) {}

SideService HintService::Service() {
  const auto handler = [this](std::shared_ptr<SideCall> side,
                              const std::string& bytes) {
    const auto call = std::make_shared<Call>(std::move(side));
    call->status = Announce(call, bytes);
  };
  return {"paramo.v1.Hints", {{"Announce", handler}}};
}

absl::Status HintService::Announce(const std::shared_ptr<Call>& call,
                                   const std::string& bytes) {
  const std::shared_ptr<const ClusterView> view = options_.view();
  if (view == nullptr) return absl::UnavailableError("the server is starting");
  PARAMO_RETURN_IF_ERROR(ParseAnnouncement(bytes, call->request));
  const v1::AnnounceRequest& request = call->request;
  PARAMO_RETURN_IF_ERROR(
      denials_.Record(call->caller(), "Announce",
                      CheckAnnouncedTables(call->caller(), request, *view)));
  if (!options_.requests->TryCharge(bytes.size(), call->charge)) {
    return absl::ResourceExhaustedError("the server holds too many requests");
  }
  const std::vector<Shard*> shards = options_.shards();
  for (auto& [id, parts] : PartsByShard(request, *view, shards.size())) {
    Shard* shard = shards[id];
    shard->Post([call, shard,
                 announcement = Announcement{.sender = request.sender(),
                                             .sequence = request.sequence(),
                                             .keep = request.keep(),
                                             .parts = std::move(parts),
                                             .memory = &memory_}] {
      shard->Announce(announcement);
      call->NoteEvicted(*shard, announcement);
    });
  }
  return absl::OkStatus();
}

}  // namespace paramo
