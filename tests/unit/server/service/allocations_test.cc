// A warm server handles a request without asking for memory, but for the block
// that the reply lies in: gRPC takes that over and frees it with free(), so a
// Buffer has it from malloc, which is not counted here. What the transport does
// around the handler is not measured either.
#include <gtest/gtest.h>

#include <atomic>
#include <cstdlib>
#include <cstring>
#include <memory>
#include <new>
#include <vector>

#include "common/base/limits.h"
#include "common/routing/routing.h"
#include "common/wire/request.h"
#include "paramo/v1/cluster.pb.h"
#include "tests/unit/server/service/served_shards.h"
#include "tests/unit/server/service/step_server.h"

namespace {
std::atomic<size_t> allocations{0};
}  // namespace

// Not inlined, or GCC takes malloc and free for the wrong partners.
[[gnu::noinline]] void* operator new(size_t size) {
  ++allocations;
  if (void* memory = std::malloc(size)) return memory;
  throw std::bad_alloc();
}
[[gnu::noinline]] void operator delete(void* memory) noexcept {
  std::free(memory);
}
[[gnu::noinline]] void operator delete(void* memory, size_t) noexcept {
  std::free(memory);
}

namespace paramo {
namespace {

constexpr uint32_t kShards = 64;
constexpr TableId kTable = 1;

struct Shape {
  const char* codec;
  uint32_t dim;
  size_t rows;  // of a section
};

// A log that keeps everything at once, and no peers.
class QuietPort final : public ShardPort {
 public:
  bool HasRoom(size_t) const override { return true; }
  void Release(Lsn) override {}
  void FetchRows(ColdTables, std::function<void(FetchedRows)>) override {}
  void NoteStopped() override {}
  void Wipe() override {}
  void ReadStore(std::function<void()>) override {}
  bool WriteLog(const Record& record, Durability) override {
    if (record.kind() == RecordKind::kPush) return true;
    shard_->Post([this, lsn = record.lsn()] {  // a takeover waits for a sync
      shard_->WithReplica([&](Replica& replica, absl::Duration now) {
        replica.OnLogged(lsn, Durability::kWritten, now);
        replica.OnLogged(lsn, Durability::kSynced, now);
      });
    });
    return true;
  }
  void SavePromise(const Promise& promise) override {
    shard_->Post([this, promise] {
      shard_->WithReplica([&](Replica& replica, absl::Duration now) {
        replica.OnPromiseSaved(promise, now);
      });
    });
  }
  void Send(const ReplicaId&, PeerMessage) override {}
  void Report(const ReplicaReport&) override {}
  void ReadLog(const ReplicaId&, Lsn, size_t) override {}
  void SendCheckpoint(const ReplicaId&) override {}

  void SetShard(Shard* shard) { shard_ = shard; }

 private:
  Shard* shard_ = nullptr;
};

struct Taken : ReplySink {
  void Reply(Message) override { ++replies; }
  void Fail(const absl::Status& status) override { ADD_FAILURE() << status; }
  bool cancelled() const override { return false; }
  std::string peer() const override { return ""; }
  int replies = 0;
};

class AllocationsTest : public ::testing::TestWithParam<Shape>,
                        protected ServedShards<QuietPort> {
 protected:
  AllocationsTest() : ServedShards(size_t{1} << 30) {
    v1::TableSpec spec;
    spec.set_name("t");
    spec.set_dim(GetParam().dim);
    spec.mutable_rule()->set_name("adagrad");
    Serve(MakeView(kShards, spec));
    for (ShardId id = 0; id < kShards; ++id) {
      for (Key key = 0; keys_[id].size() < rows_; ++key) {
        if (ShardOf(kTable, key, kShards) == id) keys_[id].push_back(key);
      }
    }
  }

  // One request to the first `sections` shards.
  Rope Request(size_t sections, SeqNo seq) {
    const Codec& codec = **FindCodec(GetParam().codec);
    const size_t value_bytes = rows_ * codec.row_bytes(GetParam().dim);
    wire::RequestWriter writer(/*id=*/3, 0, 0);
    for (ShardId shard = 0; shard < sections; ++shard) {
      wire::SectionHeader header;
      header.shard = shard;
      header.epoch = 1;
      header.history = 7;
      header.table = kTable;
      header.session = seq == 0 ? kNoSession : 9;
      header.session_epoch = 1;
      header.seq = seq;
      header.codec = codec.id;
      if (seq == 0) {
        writer.AddPull(header, rows_);
      } else {
        writer.AddPush(header, rows_, value_bytes);
      }
    }
    writer.Allocate();
    for (ShardId shard = 0; shard < sections; ++shard) {
      memcpy(writer.keys(shard), keys_[shard].data(), rows_ * 8);
      if (seq != 0) memset(writer.values(shard), 0, value_bytes);
      writer.Seal(shard);
    }
    Message message = writer.Take();
    return Rope::FromString(std::string(
        reinterpret_cast<char*>(message[0].data()), message[0].size()));
  }

  // Of one request, on the average, behind some that warm the server up.
  double PerRequest(size_t sections, bool push) {
    constexpr int kWarm = kCrcsKept;  // a shard's tail has its full length
    constexpr int kCounted = 200;
    Taken taken;
    const std::shared_ptr<Taken> sink(&taken, [](Taken*) {});
    size_t counted = 0;
    for (int i = 0; i < kWarm + kCounted; ++i) {
      auto call = std::make_unique<IncomingCall>(
          sink, Request(sections, push ? ++seq_ : 0), DataMethod::kStream,
          /*first=*/false, absl::InfiniteDuration());
      const size_t before = allocations;
      service_.Handle(std::move(call));
      if (i >= kWarm) counted += allocations - before;
    }
    EXPECT_EQ(taken.replies, kWarm + kCounted);
    return static_cast<double>(counted) / kCounted;
  }

  const size_t rows_ = GetParam().rows;
  std::vector<Key> keys_[kShards];
  SeqNo seq_ = 0;
};

TEST_P(AllocationsTest, AreNoneHoweverManyShardsARequestHas) {
  for (const size_t sections : {size_t{kShards}, size_t{1}}) {
    EXPECT_EQ(PerRequest(sections, /*push=*/true), 0) << sections;
    EXPECT_EQ(PerRequest(sections, /*push=*/false), 0) << sections;
  }
}

struct StepAllocations {
  size_t primary = 0;  // an early pull, and each worker's push and refresh
  size_t backup = 0;   // applying the records of those pushes
};

// Of one shard in a warm server.
StepAllocations CountStep(SyncKind sync, uint32_t workers, uint32_t tables) {
  StepServer server({.tables = tables,
                     .workers = workers,
                     .sync = sync,
                     .keeps_records = true});
  const std::unique_ptr<ReplicatedState> backup = server.MakeBackup();
  const std::vector<Record>& records = server.port().records;
  BitGen gen(1);
  const StepParts parts = server.Draw(gen, 1200 / tables, Key{1} << 40);
  const auto sink = std::make_shared<Taken>();
  StepAllocations counted;
  const auto send = [&](const std::vector<StepSection>& sections) {
    auto call = StepServer::Encode(sections, sink);
    const size_t before = allocations, capacity = records.capacity();
    server.service().Handle(std::move(call));
    counted.primary += allocations - before;
    counted.primary -= records.capacity() > capacity ? 1 : 0;  // the test's own
  };
  for (WorkerClock clock = 0; clock < 4; ++clock) {
    counted = {};
    send({server.Pull(parts)});
    const StepSection refresh =
        server.Refresh(parts, {.epoch = 1, .lsn = server.shard().Report().lsn});
    for (WorkerId worker = 0; worker < workers; ++worker) {
      send({StepServer::At(worker, clock, server.Push(parts)),
            StepServer::At(worker, clock + 1, refresh)});
    }
    const size_t before = allocations;
    while (backup->applied() < records.size()) {
      ReplicatedState::Changes changes;
      EXPECT_TRUE(
          backup->Apply(records[backup->applied()], nullptr, changes).ok());
    }
    backup->FinishRound();
    counted.backup = allocations - before;
  }
  EXPECT_GE(server.counters().push_rows.Value(), 2 * 4 * 1200U);
  EXPECT_EQ(backup->Checksum(), server.shard().Checksum());
  return counted;
}

// Lists of more than 64 parts move from the stack to the heap, once each.
TEST(BundleAllocationsTest, DoNotGrowWithTables) {
  for (const SyncKind sync : {SyncKind::kBsp, SyncKind::kAsync}) {
    for (const uint32_t workers : {1, 3}) {
      for (const auto& [few, many] : {std::pair(4, 60), std::pair(100, 600)}) {
        SCOPED_TRACE(absl::StrCat(workers, " workers, ", many, " tables"));
        const StepAllocations of_few = CountStep(sync, workers, few);
        const StepAllocations of_many = CountStep(sync, workers, many);
        EXPECT_LE(of_many.primary, of_few.primary);
        EXPECT_LE(of_many.backup, of_few.backup);
      }
    }
  }
}

// A server repeats these for each of its shards.
TEST(BundleAllocationsTest, AreFewInAStep) {
  const StepAllocations round = CountStep(SyncKind::kBsp, 1, 24);
  EXPECT_LE(round.primary, 25U);
  EXPECT_LE(round.backup, 16U);
  const StepAllocations async = CountStep(SyncKind::kAsync, 1, 24);
  EXPECT_LE(async.primary, 12U);
  EXPECT_LE(async.backup, 6U);
}

// Embeddings, and blocks of a tensor.
INSTANTIATE_TEST_SUITE_P(Shapes, AllocationsTest,
                         ::testing::Values(Shape{"f32", 64, 16},
                                           Shape{"bf16", 64, 16},
                                           Shape{"int8", 64, 16},
                                           Shape{"f32", 4096, 1}));

}  // namespace
}  // namespace paramo
