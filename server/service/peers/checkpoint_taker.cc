#include "server/service/peers/checkpoint_taker.h"

#include <utility>
#include <vector>

#include "absl/time/clock.h"
#include "common/base/fault_point.h"
#include "common/base/in_parallel.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/service/run_on.h"
#include "server/shard/shard.h"
#include "server/table/admission.h"
#include "server/table/table_load.h"

namespace paramo {
namespace {

// A sender may pause to list and sort the keys of a large table.
constexpr int kIdleTicksMax = 60;

// Flushes and merges free space, and a failed copy must start again.
constexpr absl::Duration kRoomPoll = absl::Milliseconds(50);
constexpr int kRoomPollsMax = 200;

}  // namespace

// Shared between the map and a writer, which alone uses it while `writing`.
struct CheckpointTaker::Incoming {
  Shard* shard = nullptr;
  uint64_t id = 0;
  uint32_t next = 1;
  bool writing = false;
  int idle_ticks = 0;         // since the last part or write
  Lsn log_end = 0;            // of the replica when the checkpoint began
  size_t buffered_bytes = 0;  // of `rows`, as the taker's thread sees it
  v1::ShardState state;
  std::map<TableId, std::unique_ptr<TableShard>> tables;
  std::vector<std::pair<TableId, std::string>> rows;  // as they were sent
  RowStore::Staged staged;
};

CheckpointTaker::CheckpointTaker(Options options)
    : options_(std::move(options)) {}

CheckpointTaker::~CheckpointTaker() { Stop(); }

void CheckpointTaker::Stop() {
  stopping_.store(true, std::memory_order_relaxed);
  writers_.Stop();
  incoming_.clear();
}

void CheckpointTaker::Take(Shard& shard, v1::CheckpointPart part,
                           const Done& done) {
  if (part.index() == 0) {
    const absl::Status begun = Begin(shard, part);
    return done(begun.ok() ? begun : Abort(shard, begun));
  }
  const auto found = incoming_.find(shard.id());
  if (found == incoming_.end() || found->second->id != part.id() ||
      found->second->next != part.index() || found->second->writing) {
    return done(absl::AbortedError("not the next part of the checkpoint"));
  }
  const std::shared_ptr<Incoming> incoming = found->second;
  ++incoming->next;
  incoming->idle_ticks = 0;
  incoming->state.set_newest_deletion(part.newest_deletion());
  const absl::Status added = AddRows(*incoming, part);
  if (!added.ok()) return done(Abort(shard, added));
  const bool last = part.last();
  if (!last && !ShouldWrite(*incoming)) return done(absl::OkStatus());

  incoming->writing = true;
  writers_.Run([this, &shard, incoming, last, done] {
    const absl::Status written = Write(shard, *incoming, last);
    options_.post([this, &shard, incoming, last, done, written] {
      const auto current = incoming_.find(shard.id());
      if (current == incoming_.end() || current->second != incoming) {
        return done(absl::AbortedError("the checkpoint was abandoned"));
      }
      incoming->writing = false;
      incoming->buffered_bytes = 0;
      const absl::Status status =
          written.ok() && last ? Install(shard, *incoming) : written;
      if (last) Forget(shard.id());
      done(status.ok() ? status : Abort(shard, status));
    });
  });
}

void CheckpointTaker::Forget(ShardId shard) { incoming_.erase(shard); }

void CheckpointTaker::OnConfigured(Shard& shard) {
  const auto found = incoming_.find(shard.id());
  if (found == incoming_.end()) return;
  const HistoryId history = found->second->state.history();
  const Epoch epoch = found->second->state.epoch();
  bool wanted = false;
  RunOn(shard, [&] { wanted = shard.checkpoints().Accepts(history, epoch); });
  if (!wanted) Abandon(shard);
}

// A primary sends no records to a learner that it is copying to.
void CheckpointTaker::Tick() {
  std::vector<Shard*> given_up;
  for (const auto& [id, incoming] : incoming_) {
    if (incoming->writing || incoming->idle_ticks++ == 0) continue;
    Shard* shard = incoming->shard;
    Lsn log_end = 0;
    RunOn(*shard, [&] { log_end = shard->replica().last(); });
    if (log_end != incoming->log_end || incoming->idle_ticks > kIdleTicksMax) {
      given_up.push_back(shard);
    }
  }
  for (Shard* shard : given_up) {
    LogInfo("the rest of the checkpoint of shard %d did not come", shard->id());
    Abandon(*shard);
  }
}

void CheckpointTaker::Abandon(Shard& shard) {
  Forget(shard.id());
  RunOn(shard, [&] { shard.checkpoints().AbortInstall(); });
}

absl::Status CheckpointTaker::Abort(Shard& shard, absl::Status why) {
  Abandon(shard);
  return why;
}

absl::Status CheckpointTaker::Begin(Shard& shard,
                                    const v1::CheckpointPart& part) {
  auto incoming = std::make_shared<Incoming>();
  incoming->shard = &shard;
  incoming->id = part.id();
  if (!incoming->state.ParseFromString(part.state())) {
    return absl::InvalidArgumentError("the checkpoint's state cannot be read");
  }
  PARAMO_RETURN_IF_ERROR(shard.state().Check(incoming->state));
  if (absl::Status room = options_.check_disk(); !room.ok()) {
    RunOn(shard, [&] { shard.MakeRoomFor(incoming->state); });
    return room;
  }
  for (const v1::Table& table : incoming->state.tables()) {
    PARAMO_ASSIGN_OR_RETURN(auto config, MakeTableConfig(table));
    incoming->tables[table.id()] =
        std::make_unique<TableShard>(*config, shard.id());
  }
  absl::Status ready;
  RunOn(shard, [&] {
    ready = shard.checkpoints().BeginInstall(incoming->state.history(),
                                             incoming->state.epoch());
    incoming->log_end = shard.replica().last();
  });
  PARAMO_RETURN_IF_ERROR(ready);
  incoming_[shard.id()] = std::move(incoming);
  return absl::OkStatus();
}

absl::Status CheckpointTaker::AddRows(Incoming& incoming,
                                      v1::CheckpointPart& part) {
  if (part.rows().empty()) return absl::OkStatus();
  const auto found = incoming.tables.find(part.table());
  if (found == incoming.tables.end()) {
    return absl::InvalidArgumentError("rows of a table that is not there");
  }
  const TableShard& table = *found->second;
  const size_t record_bytes = table.layout().record_bytes();
  if (part.rows().size() % record_bytes != 0) {
    return absl::InvalidArgumentError("rows of impossible length");
  }
  incoming.buffered_bytes +=
      part.rows().size() / record_bytes * (record_bytes + sizeof(RowRecord));
  incoming.rows.emplace_back(part.table(), std::move(*part.mutable_rows()));
  return absl::OkStatus();
}

// The writers share the buffer evenly.
bool CheckpointTaker::ShouldWrite(const Incoming& incoming) const {
  const size_t bytes_max = options_.buffer_bytes / 4 * writers_max_;
  size_t bytes = 0;
  for (const auto& [shard, other] : incoming_) bytes += other->buffered_bytes;
  return bytes >= bytes_max ||
         incoming.buffered_bytes >= bytes_max / writers_max_;
}

// On a writer's thread, as are the next three.
absl::Status CheckpointTaker::Write(Shard& shard, Incoming& incoming,
                                    bool last) {
  PARAMO_RETURN_IF_ERROR(Stage(incoming));
  uint64_t staged = 0;
  for (const auto& [id, runs] : incoming.staged) staged += runs.bytes();
  RunOn(shard, [&] { shard.checkpoints().SetStagedBytes(staged); });
  return last ? Load(shard, incoming) : absl::OkStatus();
}

absl::Status CheckpointTaker::Stage(Incoming& incoming) {
  size_t bytes = 0;
  for (const auto& [id, sent] : incoming.rows) bytes += sent.size();
  SpaceClaims::Claim space(options_.rows->space_claims());
  PARAMO_RETURN_IF_ERROR(AwaitRoom(bytes, space));
  ShardFlush rows;
  rows.shard = incoming.shard->id();
  rows.arena.reserve(bytes);
  std::string scratch;
  for (auto& [id, buffered] : std::exchange(incoming.rows, {})) {
    const std::string sent = std::move(buffered);  // freed before the next
    const TableShard& table = *incoming.tables.at(id);
    const size_t record_bytes = table.layout().record_bytes();
    for (size_t at = 0; at < sent.size(); at += record_bytes) {
      const absl::string_view record =
          FromCheckpoint({sent.data() + at, record_bytes},
                         table.config().admit_after, scratch);
      PARAMO_RETURN_IF_ERROR(table.CheckRecord(record));
      rows.AddRow(id, record);
    }
  }
  return options_.rows->Stage(rows, incoming.staged);
}

// The coordinator admits a copy by sizes that are a few seconds old.
absl::Status CheckpointTaker::AwaitRoom(uint64_t bytes,
                                        SpaceClaims::Claim& space) const {
  for (int polls = 0; polls < kRoomPollsMax && !stopping_; ++polls) {
    PARAMO_RETURN_IF_ERROR(options_.check_disk());
    if (bytes == 0 || space.TryAdd(bytes, options_.may_copy)) {
      return absl::OkStatus();
    }
    absl::SleepFor(kRoomPoll);
  }
  return absl::ResourceExhaustedError("the copy would fill the disk");
}

// The tables are loaded from the files, which have each key only once.
absl::Status CheckpointTaker::Load(const Shard& shard, Incoming& incoming) {
  std::vector<std::pair<TableShard*, const RunSet*>> tables;
  for (const auto& [id, runs] : incoming.staged) {
    TableShard* table = incoming.tables.at(id).get();
    table->ExpectRecords(&runs);
    table->RollingChecksum(0);  // hashes each row while it is in the cache
    tables.emplace_back(table, &runs);
  }
  const auto load = [&](size_t i) {
    const auto scan = [&](RowStore::VisitLoaded restore) {
      return options_.rows->LoadRuns(
          *tables[i].second, [&](absl::string_view record, uint64_t sequence) {
            return stopping_.load(std::memory_order_relaxed)
                       ? absl::CancelledError("the server is stopping")
                       : restore(record, sequence);
          });
    };
    return LoadRecords(*tables[i].first, shard.shard_count(),
                       shard.row_memory(), scan);
  };
  absl::Status status;
  for (const absl::Status& loaded :
       InParallel(tables.size(), load, options_.threads / ++loading_)) {
    status.Update(loaded);
  }
  --loading_;
  return status;
}

absl::Status CheckpointTaker::Install(Shard& shard, Incoming& incoming) {
  FaultPoint("server.checkpoint.staged");
  PARAMO_RETURN_IF_ERROR(options_.before_install());
  // Promises are saved on this thread, so the role cannot change from here on.
  absl::Status status;
  RunOn(shard,
        [&] { status = shard.checkpoints().ConfirmInstall(incoming.state); });
  PARAMO_RETURN_IF_ERROR(status);
  PARAMO_RETURN_IF_ERROR(options_.rows->ReplaceShard(
      shard.id(), incoming.staged, incoming.state.SerializeAsString()));
  FaultPoint("server.checkpoint.stored");
  std::vector<std::unique_ptr<TableShard>> tables;
  for (auto& [id, table] : incoming.tables) {
    options_.rows->SetUse(id, shard.id(), table->use());
    tables.push_back(std::move(table));
  }
  RunOn(shard, [&] {
    status = shard.checkpoints().Install(incoming.state, std::move(tables));
  });
  if (status.ok()) {
    LogInfo("installed a checkpoint of shard %d at record %d", shard.id(),
            incoming.state.lsn());
  }
  return status;
}

}  // namespace paramo
