#include "client/core/control/view.h"

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/control/convert.h"
#include "client/core/control/tried.h"
#include "client/core/core.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/health/outage.h"
#include "common/transport/resolver.h"
#include "paramo/rows.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::client {
namespace {

constexpr absl::Duration kPauseFirst = absl::Milliseconds(10);
constexpr absl::Duration kPauseMax = absl::Milliseconds(500);

absl::Status IncompleteError(const v1::ClusterState& state) {
  const health::Outage outage =
      health::ExplainOutage(state).value_or(health::Outage());
  constexpr char kLead[] = "the cluster has shards without a server: ";
  if (outage.is_passing()) {
    return absl::UnavailableError(
        absl::StrCat(kLead, "it is starting, or servers are down"));
  }
  if (outage.kind == health::Outage::Kind::kNotPlaced) {
    return absl::UnavailableError(kLead + outage.advice);
  }
  return absl::UnavailableError(
      absl::StrCat(kLead, outage.Describe(), "; ", outage.advice));
}

}  // namespace

View::View(Control& control, ClientExecutor& executor, const Clock& clock,
           Core* core, Options options)
    : control_(control),
      executor_(executor),
      clock_(clock),
      core_(core),
      options_(std::move(options)) {}

View::~View() { Stop(); }

void View::Start() {
  MutexLock lock(mu_);
  for (Watcher& watcher : watchers_) {
    watcher.thread = std::thread([this, &watcher] { Run(watcher); });
  }
}

void View::Stop() {
  std::array<std::thread, 2> threads;
  {
    MutexLock lock(mu_);
    stopping_ = true;
    for (size_t i = 0; i < watchers_.size(); ++i) {
      if (watchers_[i].stream != nullptr) watchers_[i].stream->Cancel();
      threads[i] = std::move(watchers_[i].thread);
    }
    changed_.NotifyAll();
  }
  for (std::thread& thread : threads) {
    if (thread.joinable()) thread.join();
  }
  MutexLock lock(mu_);
  tables_.clear();  // the handles keep the Core alive
}

void View::Run(Watcher& me) {
  absl::Duration pause = kPauseFirst;
  for (size_t turn = 0; TakeAddress(me, turn);) {
    const uint64_t before = [this] {
      MutexLock lock(mu_);
      return map_ == nullptr ? 0 : map_->version();
    }();
    WatchOne(me);
    MutexLock lock(mu_);
    const bool news = map_ != nullptr && map_->version() > before;
    pause = news ? kPauseFirst : std::min(pause * 2, kPauseMax);
    const Deadline until(clock_, pause);
    while (!stopping_ && until.Wait(changed_, mu_)) continue;
  }
}

// The seeds in turn, and between two rounds of them the servers known; never
// where the other watcher is. The second one begins anywhere, so that not all
// clients come to the same server.
bool View::TakeAddress(Watcher& me, size_t& turn) {
  MutexLock lock(mu_);
  const bool second = &me == &watchers_[1];
  const Watcher& other = watchers_[second ? 0 : 1];
  bool anywhere = second && me.address.empty();
  while (!stopping_) {
    std::vector<std::string> places = control_.addresses();
    if (map_ != nullptr) {
      for (const auto& server : map_->servers()) {
        places.push_back(server.address);
      }
    }
    std::erase(places, other.address);
    if (!places.empty() && (map_ != nullptr || !second)) {
      if (std::exchange(anywhere, false)) turn = MakeRandomId();
      me.address = places[turn++ % places.size()];
      return true;
    }
    changed_.Wait(mu_);
  }
  return false;
}

void View::WatchOne(Watcher& me) {
  std::shared_ptr<StateStream> stream;
  {
    MutexLock lock(mu_);
    if (stopping_) return;
    stream = control_.Watch(executor_, me.address,
                            map_ == nullptr ? 0 : map_->cluster_id(),
                            map_ == nullptr ? 0 : map_->version());
    me.stream = stream;
    me.since = clock_.Now();
  }
  while (std::unique_ptr<v1::ClusterState> state = stream->Next()) {
    Accept(std::move(state));
  }
  // Refresh and Stop may still have to cancel it.
  const absl::Status status = stream->Finish();
  MutexLock lock(mu_);
  me.stream.reset();
  if (!stopping_ && !status.ok() && !absl::IsCancelled(status)) {
    last_failure_ = status;
    failures_.Note(me.address, status);
    if (absl::IsPermissionDenied(status)) changed_.NotifyAll();
  }
}

void View::Accept(std::shared_ptr<const v1::ClusterState> state) {
  auto map = ShardMap::FromState(state);
  std::string complaint;
  {
    MutexLock lock(mu_);
    refreshes_.NoteState(clock_.Now());
    if (!map.ok()) {
      last_failure_ = map.status();
      complaint = ToString(map.status());
    } else if (map_ != nullptr &&
               ((*map)->cluster_id() != map_->cluster_id() ||
                (*map)->shard_count() != map_->shard_count())) {
      complaint = absl::StrCat("an address now belongs to another cluster (id ",
                               (*map)->cluster_id(), " instead of ",
                               map_->cluster_id(), "): its state is ignored");
    } else if (map_ != nullptr && (*map)->version() <= map_->version()) {
      return;
    } else {
      map_ = *map;
      for (const v1::Table& table : state->tables()) {
        auto found = tables_.find(table.id());
        if (found == tables_.end()) continue;
        found->second->version->store(table.version(),
                                      std::memory_order_relaxed);
      }
      state_ = std::move(state);
      changed_.NotifyAll();
    }
  }
  if (!complaint.empty()) {
    options_.log(complaint);
  } else {
    options_.on_map(*std::move(map));
  }
}

absl::Status View::WaitComplete(absl::Duration timeout) {
  const Deadline deadline(clock_, timeout);
  MutexLock lock(mu_);
  while (map_ == nullptr || !map_->complete()) {
    if (absl::IsPermissionDenied(last_failure_)) return last_failure_;
    if (deadline.Wait(changed_, mu_)) continue;
    if (map_ != nullptr) return IncompleteError(*state_);
    const std::string& watched = watchers_[0].address;
    if (last_failure_.ok() && !watched.empty() &&
        control_.IsResolving(watched)) {
      return absl::UnavailableError(
          absl::StrCat(watched, ": ", kNameNotResolved));
    }
    return absl::UnavailableError(
        absl::StrCat(kNobodyAnswered, " at ", control_.addresses()[0],
                     control_.addresses().size() > 1 ? ", ..." : "",
                     last_failure_.ok() ? "" : "; last: ",
                     failures_.AddTo(last_failure_).message()));
  }
  return absl::OkStatus();
}

std::shared_ptr<const ShardMap> View::map() {
  MutexLock lock(mu_);
  return map_;
}

void View::ReadState(const std::function<void(const v1::ClusterState&)>& read) {
  MutexLock lock(mu_);
  if (state_ != nullptr) read(*state_);
}

void View::Refresh() {
  MutexLock lock(mu_);
  Watcher* oldest = nullptr;
  for (Watcher& watcher : watchers_) {
    if (watcher.stream == nullptr) continue;
    if (oldest == nullptr || watcher.since < oldest->since) oldest = &watcher;
  }
  if (oldest != nullptr && refreshes_.TakeDue(clock_.Now(), control_.slack())) {
    oldest->stream->Cancel();
  }
}

absl::StatusOr<std::shared_ptr<const TableHandle>> View::FindTable(
    const std::string& name) {
  MutexLock lock(mu_);
  if (state_ == nullptr) return absl::NotFoundError("no state yet");
  for (const v1::Table& table : state_->tables()) {
    if (table.spec().name() != name) continue;
    PARAMO_ASSIGN_OR_RETURN(TableInfo info, FromProto(table));
    return AddTableLocked(std::move(info));
  }
  return absl::NotFoundError("not in the newest state");
}

std::shared_ptr<const TableHandle> View::AddTable(TableInfo info) {
  MutexLock lock(mu_);
  return AddTableLocked(std::move(info));
}

std::shared_ptr<const TableHandle> View::AddTableLocked(TableInfo info) {
  std::shared_ptr<const TableHandle>& newest = tables_[info.id];
  if (newest != nullptr && newest->info.version >= info.version) return newest;
  auto handle = std::make_shared<TableHandle>();
  handle->core = core_->shared_from_this();
  constexpr size_t kRowHeaderBytes = 32;  // docs/formats/row.md
  handle->stored_row_bytes =
      kRowHeaderBytes + sizeof(float) * (info.spec.dim + SlotFloats(info.spec));
  handle->info = std::move(info);
  if (newest != nullptr) {
    // Altered. Older handles keep what they were opened with; the version, and
    // what can never change, is shared, whatever the coordinator says.
    handle->info.spec.dim = newest->info.spec.dim;
    handle->info.spec.shape = newest->info.spec.shape;
    handle->version = newest->version;
    handle->elements = newest->elements;
    handle->blocks = newest->blocks;
  } else {
    handle->version = std::make_shared<std::atomic<uint32_t>>(0);
    const TableSpec& spec = handle->info.spec;
    if (!spec.shape.empty()) {
      handle->elements = Elements(spec.shape);
      handle->blocks = std::make_shared<Split>(SplitBlocks(
          handle->info.id,
          static_cast<uint32_t>((handle->elements + spec.dim - 1) / spec.dim),
          map_->shard_count()));
    }
  }
  handle->version->store(handle->info.version, std::memory_order_relaxed);
  newest = std::move(handle);
  return newest;
}

}  // namespace paramo::client
