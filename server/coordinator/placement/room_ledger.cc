#include "server/coordinator/placement/room_ledger.h"

#include <algorithm>

namespace paramo {
namespace {

// The fraction of a server's capacity that copies may fill. Rows that are being
// trained take more than their size until they are rewritten.
constexpr double kCopyFill = 2.0 / 3;
constexpr double kCrowdedCopyFillMax = 0.95;
// Above this fraction, a server gives replicas to servers that have room. The
// gap to the limit of copies keeps a replica from moving back and forth.
constexpr double kReliefFill = 0.8;
constexpr double kReliefGap = 0.05;
// A checkpoint leaves this fraction of the capacity free, for the pushes that
// arrive meanwhile.
constexpr int kCheckpointMarginDivisor = 16;
// A returning replica that has grown by less adds nothing worth refusing.
constexpr int kSlightGrowthDivisor = 16;
// The log and the reserve take up to a quarter of any space that is added.
constexpr double kDiskPerCapacity = 4.0 / 3;
// The room of a server that reports no sizes.
constexpr int64_t kAmpleRoom = int64_t{1} << 52;

int64_t Scaled(int64_t bytes, double factor) {
  return static_cast<int64_t>(static_cast<double>(bytes) * factor);
}

}  // namespace

RoomLedger::RoomLedger(const ClusterFacts& facts, DiscardedCopies discarded,
                       bool forgets_copies)
    : facts_(facts),
      forgets_copies_(forgets_copies),
      holders_(facts.sets.size()),
      discarded_(std::move(discarded)) {
  for (const auto& [id, server] : facts.servers) {
    uses_[id] = {};
    if (!server.storage) continue;
    for (const auto& [shard, copy] : server.storage->copies) {
      if (shard < holders_.size()) holders_[shard].push_back(id);
    }
  }
  MeasureShards();
  for (ShardId shard = 0; shard < sizes_.size(); ++shard) Count(shard, 1);
  ChooseFills();
}

// Keys are hashed, so a shard without a report is taken to be of average size.
void RoomLedger::MeasureShards() {
  sizes_.assign(facts_.sets.size(), -1);
  int64_t sum = 0;
  int64_t known = 0;
  for (ShardId shard = 0; shard < sizes_.size(); ++shard) {
    for (const ServerLife& life : set(shard).in_sync) {
      const StorageNews::Copy* copy = FindCopy(shard, life.server);
      if (copy != nullptr) sizes_[shard] = std::max(sizes_[shard], copy->bytes);
    }
    if (sizes_[shard] < 0) continue;
    size_max_ = std::max(size_max_, sizes_[shard]);
    sum += sizes_[shard];
    ++known;
  }
  std::ranges::replace(sizes_, -1, known == 0 ? 0 : sum / known);
}

std::optional<int64_t> RoomLedger::EstimateShardMemory() const {
  int64_t sum = 0;
  int64_t known = 0;
  bool has_unknown = false;
  for (ShardId shard = 0; shard < sizes_.size(); ++shard) {
    const StorageNews::Copy* copy = FindCopy(shard, set(shard).primary);
    if (copy == nullptr) continue;
    sum += copy->memory_bytes.value_or(0);
    known += copy->memory_bytes.has_value();
    has_unknown |= !copy->memory_bytes;
  }
  if (known > 0) return sum / known;
  return has_unknown ? std::nullopt : std::optional<int64_t>(0);
}

void RoomLedger::Count(ShardId shard, int sign) {
  const ReplicaSet& now = set(shard);
  size_t useful = 0;
  for (const auto* lives : {&now.in_sync, &now.learners}) {
    const bool learns = lives == &now.learners;
    for (const ServerLife& life : *lives) {
      if (!facts_.IsUp(life)) continue;
      useful += facts_.IsUseful(shard, life);
      Use& use = uses_[life.server];
      use.replicas += sign;
      use.learners += learns ? sign : 0;
      use.leaving += life.server == now.leaving ? sign : 0;
      if (learns && forgets_copies_) continue;
      // A replica may have joined since the last report of its server.
      const int64_t growth = GrowthOf(shard, life.server);
      const int64_t writes = EstimateWrites(shard, life.server);
      use.stored += sign * growth;
      const bool is_new =
          learns || facts_.Of(life.server).joined_at.contains(shard);
      use.incoming += sign * (is_new ? writes : std::min(growth, writes));
      if (life.server != now.leaving) use.staying += sign * sizes_[shard];
    }
  }
  for (const uint32_t id : holders_[shard]) {
    Use& use = uses_[id];
    const int64_t bytes = FindAnyCopy(shard, id)->bytes;
    use.stored += sign * bytes;
    const ServerLife life = facts_.LifeOf(id);
    if (Names(now.in_sync, life) || Names(now.learners, life)) continue;
    if (useful < facts_.replicas && !IsDiscarded(shard, id)) {
      use.staying += sign * sizes_[shard];
    } else if (FindCopy(shard, id) != nullptr) {
      use.unneeded += sign * bytes;
    }
  }
}

// In a cluster that is fuller already, a server may become as full as the
// average. A disk that other files have filled does not raise that average.
void RoomLedger::ChooseFills() {
  int64_t rows = 0;
  int64_t capacity = 1;
  for (const auto& [id, server] : facts_.servers) {
    if (!server.TakesShards() || !server.storage) continue;
    const int64_t own = server.storage->capacity_bytes;
    rows += std::min(UseOf(id).staying, own * 8 / 7);  // with the log's share
    capacity += own;
  }
  const double mean = static_cast<double>(rows) / static_cast<double>(capacity);
  copy_fill_ = std::clamp(mean, kCopyFill, kCrowdedCopyFillMax);
  relief_fill_ = std::max(kReliefFill, copy_fill_ + kReliefGap);
}

CopyAdmission RoomLedger::Admit(ShardId shard, uint32_t server,
                                CopyClaim claim) const {
  const ServerFacts& target = facts_.Of(server);
  if (!target.storage) return {};
  const StorageNews& disk = *target.storage;
  const uint32_t primary = set(shard).primary;
  if (target.unreported_since || (facts_.Of(primary).unreported_since &&
                                  FindCopy(shard, primary) == nullptr)) {
    return {.fits = false};
  }
  const Use& use = UseOf(server);
  const int64_t growth = GrowthOf(shard, server);
  const int64_t writes = EstimateWrites(shard, server);
  const bool is_ordinary = claim <= CopyClaim::kRelocated;
  const double fill = claim == CopyClaim::kRelocated && copy_fill_ > kCopyFill
                          ? kCrowdedCopyFillMax
                          : copy_fill_;

  // The rows must fit for good, and the copy must fit now.
  int64_t lacking = 0;
  const int64_t stored = use.stored + use.refused + growth;
  if (is_ordinary && stored > Scaled(disk.capacity_bytes, fill)) {
    lacking = 1 + Scaled(stored, 1 / kCopyFill) - disk.capacity_bytes;
  } else if (growth > sizes_[shard] / kSlightGrowthDivisor) {
    lacking = stored - disk.capacity_bytes;
  }
  const bool needs_margin =
      disk.disk_full || (writes > 0 && !EstimateCatchUp(shard, server));
  const int64_t margin =
      needs_margin ? 1 + disk.capacity_bytes / kCheckpointMarginDivisor : 0;
  const int64_t free = disk.disk_full ? 0 : disk.free_bytes;
  lacking =
      std::max(lacking, use.incoming + use.refused + writes + margin - free);
  if (lacking <= 0) return {};
  return {.fits = false, .lacking_bytes = Scaled(lacking, kDiskPerCapacity)};
}

bool RoomLedger::HasLostRoom(ShardId shard, uint32_t server) const {
  const ServerFacts& target = facts_.Of(server);
  if (!target.storage || target.unreported_since) return false;
  const StorageNews::Copy* copy = FindAnyCopy(shard, server);
  const bool is_staging = copy == nullptr || copy->staged_bytes > 0;
  return target.storage->disk_full ||
         (is_staging && UseOf(server).incoming > target.storage->free_bytes);
}

void RoomLedger::NoteRefused(ShardId shard, uint32_t server) {
  uses_[server].refused += GrowthOf(shard, server);
}

void RoomLedger::NoteDiscarded(ShardId shard, uint32_t server) {
  Count(shard, -1);
  discarded_.emplace(shard, server);
  Count(shard, 1);
}

void RoomLedger::ForgetRefused() {
  for (auto& [id, use] : uses_) use.refused = 0;
}

bool RoomLedger::ApplyIf(const ReplicaAction& action,
                         absl::FunctionRef<bool()> helps) {
  ReplicaSet before = set(action.shard);
  Apply(action);
  if (helps()) return true;
  actions_.pop_back();
  Count(action.shard, -1);
  changed_[action.shard] = std::move(before);
  Count(action.shard, 1);
  return false;
}

void RoomLedger::Apply(const ReplicaAction& action) {
  const ShardId shard = action.shard;
  Count(shard, -1);
  ReplicaSet& changed = changed_.try_emplace(shard, set(shard)).first->second;
  action.ApplyTo(changed);
  ForgetFinishedMove(changed, facts_.replicas);
  Count(shard, 1);
  actions_.push_back(action);
}

const ReplicaSet& RoomLedger::set(ShardId shard) const {
  const auto found = changed_.find(shard);
  return found == changed_.end() ? facts_.sets[shard] : found->second;
}

const StorageNews::Copy* RoomLedger::FindAnyCopy(ShardId shard,
                                                 uint32_t server) const {
  const std::optional<StorageNews>& disk = facts_.Of(server).storage;
  if (!disk) return nullptr;
  const auto found = disk->copies.find(shard);
  return found == disk->copies.end() ? nullptr : &found->second;
}

const StorageNews::Copy* RoomLedger::FindCopy(ShardId shard,
                                              uint32_t server) const {
  const StorageNews::Copy* copy = FindAnyCopy(shard, server);
  const bool is_intact = copy != nullptr && copy->lsn > 0 &&
                         copy->history == facts_.sets[shard].history &&
                         !facts_.Of(server).damaged.contains(shard);
  return is_intact ? copy : nullptr;
}

bool RoomLedger::HasIdleCopy(ShardId shard) const {
  const auto is_idle = [&](uint32_t id) {
    return facts_.CanReceive(shard, set(shard), id) && !facts_.Of(id).IsFull();
  };
  return std::ranges::any_of(holders_[shard], is_idle) ||
         std::any_of(discarded_.lower_bound({shard, 0}),
                     discarded_.lower_bound({shard + 1, 0}),
                     [&](const auto& copy) { return is_idle(copy.second); });
}

std::optional<int64_t> RoomLedger::EstimateCatchUp(ShardId shard,
                                                   uint32_t server) const {
  const StorageNews::Copy* copy = FindCopy(shard, server);
  if (copy == nullptr || copy->staged_bytes > 0) return std::nullopt;
  const StorageNews::Copy* source = FindCopy(shard, set(shard).primary);
  if (source == nullptr) return std::nullopt;
  if (copy->lsn >= source->lsn) return 0;
  if (copy->lsn < source->catch_up_lsn) return std::nullopt;
  return Scaled(source->catch_up_bytes,
                static_cast<double>(source->lsn - copy->lsn) /
                    static_cast<double>(source->lsn - source->catch_up_lsn));
}

int64_t RoomLedger::GrowthOf(ShardId shard, uint32_t server) const {
  const StorageNews::Copy* copy = FindAnyCopy(shard, server);
  return sizes_[shard] - std::min(sizes_[shard], copy ? copy->bytes : 0);
}

// An intact copy stays beside a checkpoint until the checkpoint is complete.
int64_t RoomLedger::EstimateWrites(ShardId shard, uint32_t server) const {
  const StorageNews::Copy* copy = FindAnyCopy(shard, server);
  if (copy != nullptr && copy->staged_bytes > 0) {
    return sizes_[shard] - std::min(sizes_[shard], copy->staged_bytes);
  }
  const bool is_replaced =
      FindCopy(shard, server) != nullptr && !EstimateCatchUp(shard, server);
  return is_replaced ? sizes_[shard] : GrowthOf(shard, server);
}

bool RoomLedger::WouldEvict(ShardId shard, uint32_t server) const {
  const std::optional<StorageNews>& disk = facts_.Of(server).storage;
  return disk &&
         UseOf(server).stored + GrowthOf(shard, server) > disk->memory_bytes;
}

double RoomLedger::FillOf(uint32_t server) const {
  const ServerFacts& entry = facts_.Of(server);
  if (!entry.storage || entry.unreported_since) return 0;
  return static_cast<double>(UseOf(server).staying) /
         static_cast<double>(entry.storage->capacity_bytes + 1);
}

// For ordinary copies, once the old copies are deleted. May be negative.
int64_t RoomLedger::RoomOf(uint32_t server) const {
  const ServerFacts& entry = facts_.Of(server);
  if (!entry.storage || entry.unreported_since) return kAmpleRoom;
  return Scaled(entry.storage->capacity_bytes, kCopyFill) -
         UseOf(server).staying;
}

int64_t RoomLedger::ComputeShortfall(uint32_t server) const {
  return Scaled(std::max<int64_t>(-RoomOf(server), 0),
                kDiskPerCapacity / kCopyFill);
}

bool RoomLedger::IsTight(uint32_t server) const {
  const ServerFacts& entry = facts_.Of(server);
  if (!entry.storage || entry.unreported_since) return false;
  const StorageNews& disk = *entry.storage;
  const Use& use = UseOf(server);
  const int64_t margin = disk.capacity_bytes / kCheckpointMarginDivisor;
  return disk.disk_full ||
         use.stored + size_max_ > Scaled(disk.capacity_bytes, kCopyFill) ||
         use.incoming + size_max_ + margin >= disk.free_bytes;
}

// Gives each replica of the lost server to the server with the most room. A
// replica that every other server holds already lacks a server, and not room.
std::map<uint32_t, int64_t> RoomLedger::ForecastLosses() const {
  if (facts_.replicas < 2 || size_max_ == 0) return {};
  std::vector<std::pair<int64_t, uint32_t>> rooms;
  for (const auto& [id, server] : facts_.servers) {
    if (server.TakesShards()) rooms.emplace_back(RoomOf(id), id);
  }
  std::sort(rooms.rbegin(), rooms.rend());
  std::map<uint32_t, std::vector<ShardId>> held;
  for (ShardId shard = 0; shard < sizes_.size(); ++shard) {
    for (const uint32_t id : facts_.UsefulServers(shard, set(shard))) {
      if (id != set(shard).leaving) held[id].push_back(shard);
    }
    // The loss may have happened already, and its repair awaits the grace.
    if (facts_.UsefulServers(shard, set(shard)).size() < facts_.replicas &&
        std::ranges::none_of(holders_[shard], [&](uint32_t id) {
          return facts_.Of(id).IsUp() && !MemberOf(set(shard), id);
        })) {
      held[0].push_back(shard);
    }
  }
  std::map<uint32_t, int64_t> losses;
  for (const auto& [lost, shards] : held) {
    // Usually, each shard has one server that could take everything.
    if (rooms.size() > facts_.replicas + 1 &&
        rooms[facts_.replicas + 1].first >= size_max_ * std::ssize(shards)) {
      continue;
    }
    auto left = rooms;
    for (const ShardId shard : shards) {
      int64_t* most = nullptr;
      for (auto& [room, id] : left) {
        if ((most != nullptr && room <= *most) || id == lost) continue;
        if (!MemberOf(set(shard), id)) most = &room;
      }
      if (most != nullptr) *most -= sizes_[shard];
    }
    for (size_t i = 0; i < left.size(); ++i) {
      if (left[i].first >= 0 || left[i] == rooms[i]) continue;
      int64_t& lacking = losses[left[i].second];
      lacking = std::max(lacking, Scaled(size_max_ - left[i].first,
                                         kDiskPerCapacity / kCopyFill));
    }
  }
  return losses;
}

}  // namespace paramo
