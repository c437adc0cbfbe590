// A fixture for the parts of a shard, which work without a Shard around them.
#pragma once

#include <gtest/gtest.h>

#include <atomic>
#include <functional>
#include <optional>
#include <utility>
#include <vector>

#include "server/shard/checkpoint_transfer.h"
#include "server/shard/replicated_state.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {

// `state_` follows the log of a real primary, as the state of a backup does.
class StateFixture : public testing::Test {
 protected:
  explicit StateFixture(SyncKind sync = SyncKind::kAsync) : primary_(sync) {}

  // Pushes `gradient` to every value of `keys` on the primary.
  void Push(const wire::SectionHeader& header, const std::vector<Key>& keys,
            float gradient) {
    const std::vector<float> values(keys.size() * kDim, gradient);
    EXPECT_TRUE(primary_.Push(header, keys, values)->done());
  }

  const Record& NextRecord() {
    return primary_.port().log().at(state_.applied());
  }

  // Applies the primary's new records, and returns the changes of the last.
  ReplicatedState::Changes Follow() {
    ReplicatedState::Changes changes;
    while (state_.applied() < primary_.port().log().size()) {
      changes = {};
      EXPECT_EQ(state_.Apply(NextRecord(), nullptr, changes), absl::OkStatus());
    }
    return changes;
  }

  // Returns the first value of a resident row, which is minus the sum of the
  // gradients that have reached it.
  float ValueOf(Key key) {
    float row[kDim] = {};
    state_.tables().FindWithoutFinishing(kTable)->Gather(
        {key}, reinterpret_cast<uint8_t*>(row));
    return row[0];
  }

  ShardHarness primary_;
  const std::vector<Key> keys_ = KeysOf(2, 10);
  std::vector<Refusal> refusals_;
  const RefuseTask refuse_ = [this](SectionTask*, const Refusal& refusal) {
    refusals_.push_back(refusal);
  };
  std::function<void(const TableShard&)> before_drop_;

  FakeClock clock_;
  Calendar calendar_{clock_};
  MetricsRegistry metrics_;
  ShardCounters counters_{metrics_};
  RoundBoard rounds_;
  Budget held_{kHeldBytesDefault};
  RoundMemory round_memory_{held_, nullptr};
  std::atomic<size_t> parked_{0};
  PullParking parking_{parked_, clock_, counters_};
  ReplicatedState state_{
      {.shard = 2,
       .clock = clock_,
       .calendar = calendar_,
       .counters = counters_,
       .rounds = rounds_,
       .round_memory = round_memory_,
       .parking = parking_,
       .refuse = refuse_,
       .ended_by_promotion = [] { return kNoSession; },
       .before_drop =
           [this](const TableShard& table) { before_drop_(table); }}};
};

// Adds a real replica, which is a learner, and its CheckpointTransfer.
class TransferFixture : public StateFixture, private ReplicaListener {
 protected:
  // The fixture itself reports saved promises and finished wipes.
  struct Port : InstantPort {
    bool WriteLog(const Record&, Durability) override { return true; }
    void SavePromise(const Promise&) override {}
    void Wipe() override { ++wipes_started; }
    int wipes_started = 0;
  };
  static constexpr ReplicaId kLearner = {2, 92};

  TransferFixture() {
    config_.learners = {kLearner};
    Configure();
  }

  void Configure() {
    replica_.Configure(config_, clock_.Now());
    replica_.OnPromiseSaved(replica_.promise(), clock_.Now());
  }

  ShardConfig config_ = primary_.view().shards[2].config;
  Port port_;
  Replica replica_{{.shard = 2, .self = kLearner}, *this, port_};
  FlushProgress flush_{state_.tables()};
  int changes_ = 0;
  CheckpointTransfer transfer_{
      {.shard = 2,
       .clock = clock_,
       .port = port_,
       .state = state_,
       .flush = flush_,
       .replica = [this]() -> Replica& { return replica_; },
       .replace_state =
           [this](const v1::ShardState* saved, ReplicatedState::Tables tables) {
             return state_.Replace(*saved, std::move(tables));
           },
       .on_change = [this] { ++changes_; }}};

 private:
  // No peer sends records to the replica, so it has nothing to report.
  void Apply(const Record&) override { ADD_FAILURE(); }
  void OnServing(Serving) override {}
  void OnTruncated(Lsn) override {}
  std::optional<uint64_t> Checksum() override { return state_.Checksum(); }
  void OnStopped(const absl::Status&) override {}
  void OnVoid() override { ADD_FAILURE(); }
};

}  // namespace paramo
