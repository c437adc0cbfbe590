// A data service with several tables and one job, driven by the bundles of
// training steps.
#pragma once

#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/synchronization/notification.h"
#include "common/base/random.h"
#include "common/routing/routing.h"
#include "common/wire/bundle.h"
#include "server/service/requests/helpers.h"
#include "tests/unit/server/service/served_shards.h"
#include "tests/unit/server/shard/instant_port.h"

namespace paramo {

inline constexpr uint32_t kStepDim = 4;
inline constexpr size_t kStepRowBytes = kStepDim * sizeof(float);

struct StepPart {
  TableId table = 0;
  std::vector<Key> keys;
  std::vector<float> values = {};  // of a push
  uint32_t codec = 0;
};
using StepParts = std::vector<StepPart>;

// A bundle, unless it has one part.
struct StepSection {
  wire::SectionHeader header;
  StepParts parts;
  bool is_pull = false;
};

struct StepResponse : ReplySink {
  // Shared memory is a block with an owner.
  Buffer MakeBlock(size_t bytes) override {
    if (!shares_memory) return Buffer(bytes);
    auto owner = std::make_shared<Buffer>(bytes);
    return {{owner->data(), bytes}, owner};
  }
  void Reply(Message message) override {
    std::string bytes;
    for (const Buffer& block : message) {
      bytes.append(reinterpret_cast<const char*>(block.data()), block.size());
    }
    reply = *wire::ParseReply(Rope::FromString(bytes));
    for (const auto& push : reply.push) EXPECT_EQ(push.message, "");
    if (on_reply) on_reply();
    done.Notify();
  }
  void Fail(const absl::Status& status) override { ADD_FAILURE() << status; }
  bool cancelled() const override { return false; }
  std::string peer() const override { return ""; }

  std::string Values(size_t pull = 0) const {
    const wire::SectionReplyView& section = reply.pull.at(pull);
    EXPECT_EQ(section.message, "");
    EXPECT_EQ(wire::CheckCrc(reply.rope, section), absl::OkStatus());
    return reply.rope.Flatten().substr(section.values.offset,
                                       section.values.size);
  }

  bool shares_memory = false;
  std::function<void()> on_reply;
  wire::ReplyView reply;
  absl::Notification done;
};

// Like the server's log, it keeps a record as soon as that is appended.
class KeepingPort final : public InstantPort {
 public:
  bool WriteLog(const Record& record, Durability level) override {
    if (record.kind() == RecordKind::kRoundClose) close_level = level;
    if (record.kind() == RecordKind::kPush) push_level = level;
    if (keeps_records) records.push_back(record);
    if (level == Durability::kSynced) InstantPort::WriteLog(record, level);
    return true;
  }
  Durability close_level = Durability::kMemory;  // of the last round
  Durability push_level = Durability::kMemory;
  bool keeps_records = true;
  std::vector<Record> records;
};

class StepServer : ServedShards<KeepingPort> {
 public:
  struct Options {
    uint32_t shards = 1;
    uint32_t tables = 3;
    uint32_t workers = 1;
    SyncKind sync = SyncKind::kBsp;
    Helpers* helpers = nullptr;
    std::function<void(TableId, v1::TableSpec&)> customize = nullptr;
    bool keeps_records = false;  // in port(), also after the start
  };

  explicit StepServer(const Options& options)
      : ServedShards(size_t{1} << 30, options.helpers), options_(options) {
    view_ = *MakeView(options.shards, Table(1).spec());
    for (TableId id = 1; id <= options.tables; ++id) {
      view_.tables[id] = *MakeTableConfig(Table(id));
    }
    JobView& job = view_.jobs.emplace_back();
    job.id = 1;
    job.name = "job";
    job.sync.kind = options.sync;
    for (WorkerId worker = 0; worker < options.workers; ++worker) {
      job.members.push_back({worker, kFirstSession + worker, 1, 0, false, 0});
    }
    Serve(std::make_shared<ClusterView>(view_));
    for (const auto& port : ports_) port->keeps_records = options.keeps_records;
  }

  Shard& shard(ShardId id = 0) { return *shards_[id]; }
  ShardCounters& counters() { return counters_; }
  const KeepingPort& port() const { return *ports_[0]; }
  DataService& service() { return service_; }

  // An empty state of shard 0, which can apply its records as a backup does.
  std::unique_ptr<ReplicatedState> MakeBackup() {
    return std::make_unique<ReplicatedState>(ReplicatedState::Options{
        .shard = 0,
        .clock = clock_,
        .calendar = calendar_,
        .counters = counters_,
        .rounds = rounds_,
        .round_memory = round_memory_,
        .parking = parking_,
        .refuse = [](SectionTask*, const Refusal&) { ADD_FAILURE(); },
        .ended_by_promotion = [] { return kNoSession; },
        .before_drop = [](const TableShard&) {}});
  }

  void NextTerm() {
    for (ShardView& one : view_.shards) one.config.term = ++one.config.epoch;
    Publish();
  }
  void Alter(TableId id) {
    v1::Table table = Table(id);
    table.set_version(view_.tables[id]->version + 1);
    view_.tables[id] = *MakeTableConfig(table);
    Publish();
  }

  // For each table, ascending keys of the shard from `draws` draws below
  // `bound`, with gradients.
  StepParts Draw(BitGen& gen, size_t draws, Key bound,
                 ShardId shard = 0) const {
    StepParts parts;
    for (TableId table = 1; table <= options_.tables; ++table) {
      std::vector<Key> keys;
      while (keys.size() < draws) {
        const Key key = gen.Below(bound);
        if (ShardOf(table, key, options_.shards) == shard) keys.push_back(key);
      }
      std::ranges::sort(keys);
      keys.erase(std::unique(keys.begin(), keys.end()), keys.end());
      std::vector<float> values(keys.size() * kStepDim);
      for (float& value : values)
        value = static_cast<float>(gen.Uniform() - 0.5);
      parts.push_back({table, keys, values});
    }
    return parts;
  }

  // Sections outside the job.
  StepSection Push(StepParts parts, ShardId shard = 0) const {
    return {{.shard = shard,
             .epoch = view_.shards[shard].config.epoch,
             .history = 7,
             .examples = 1},
            std::move(parts)};
  }
  StepSection Pull(StepParts parts, ShardId shard = 0) const {
    StepSection pull = Push(std::move(parts), shard);
    for (StepPart& part : pull.parts) part.values.clear();
    pull.is_pull = true;
    return pull;
  }
  StepSection Refresh(StepParts parts,
                      const wire::SectionReplyHeader& early) const {
    StepSection pull = Pull(std::move(parts), early.shard);
    pull.header.flags = wire::kFlagRefresh;
    pull.header.seq = early.epoch;
    pull.header.data_position = early.lsn;
    return pull;
  }
  // As a worker's section. Its one push per step has worker + 1 examples.
  static StepSection At(WorkerId worker, WorkerClock clock,
                        StepSection section) {
    section.header.session = kFirstSession + worker;
    section.header.session_epoch = 1;
    section.header.clock = clock;
    if (section.is_pull) return section;
    section.header.seq = clock + 1;
    section.header.examples = worker + 1;
    section.header.flags = wire::kFlagEndOfClock;
    return section;
  }

  // Pushes come first.
  static std::unique_ptr<IncomingCall> Encode(
      const std::vector<StepSection>& sections,
      std::shared_ptr<ReplySink> sink) {
    wire::RequestWriter writer(/*id=*/3, 0, 0);
    std::vector<std::pair<std::string, std::string>> blocks;
    for (StepSection section : sections) {
      const auto& [keys, values] = blocks.emplace_back(Blocks(section));
      if (section.is_pull) {
        writer.AddPull(section.header, keys.size() / sizeof(Key));
      } else {
        writer.AddPush(section.header, keys.size() / sizeof(Key),
                       values.size());
      }
    }
    writer.Allocate();
    for (size_t i = 0; i < blocks.size(); ++i) {
      const auto& [keys, values] = blocks[i];
      std::ranges::copy(keys, writer.keys(i));
      if (!values.empty()) std::ranges::copy(values, writer.values(i));
      writer.Seal(i);
    }
    Message message = writer.Take();
    std::string bytes(reinterpret_cast<char*>(message[0].data()),
                      message[0].size());
    return std::make_unique<IncomingCall>(
        std::move(sink), Rope::FromString(std::move(bytes)),
        DataMethod::kStream,
        /*first=*/false, absl::InfiniteDuration());
  }
  std::shared_ptr<StepResponse> Send(const std::vector<StepSection>& sections,
                                     std::function<void()> on_reply = nullptr) {
    auto response = std::make_shared<StepResponse>();
    response->shares_memory = Mix64(++requests_) % 2 == 0;
    response->on_reply = std::move(on_reply);
    service_.Handle(Encode(sections, response));
    return response;
  }

 private:
  static constexpr SessionId kFirstSession = 100;

  // The key and value blocks. Completes the header.
  static std::pair<std::string, std::string> Blocks(StepSection& section) {
    const auto bytes = [](const auto* data, size_t count) {
      const auto* begin = reinterpret_cast<const char*>(data);
      return std::string(begin, begin + count * sizeof(*data));
    };
    const uint64_t count = section.parts.size();
    std::string directory = bytes(&count, 1), keys, values;
    for (const StepPart& part : section.parts) {
      const wire::BundleEntry entry{
          .table = part.table,
          .codec = part.codec,
          .keys = static_cast<uint32_t>(part.keys.size()),
          .value_bytes = static_cast<uint32_t>(part.values.size() * 4)};
      directory += bytes(&entry, 1);
      keys += bytes(part.keys.data(), part.keys.size());
      values += bytes(part.values.data(), part.values.size());
    }
    section.header.table = count == 1 ? section.parts[0].table : 0;
    section.header.codec =
        count == 1 ? section.parts[0].codec : wire::kBundleCodec;
    return {count == 1 ? keys : directory + keys, values};
  }

  v1::Table Table(TableId id) const {
    v1::Table table;
    table.set_id(id);
    table.set_version(1);
    table.mutable_spec()->set_name(absl::StrCat("t", id));
    table.mutable_spec()->set_dim(kStepDim);
    table.mutable_spec()->mutable_rule()->set_name("adagrad");
    if (options_.customize) options_.customize(id, *table.mutable_spec());
    return table;
  }

  void Publish() {
    const auto view = std::make_shared<const ClusterView>(view_);
    for (const auto& one : shards_) one->Post([&] { one->ApplyView(view); });
  }

  const Options options_;
  ClusterView view_;
  PullParking parking_{parked_, clock_, counters_};  // of backups
  uint64_t requests_ = 0;
};

}  // namespace paramo
