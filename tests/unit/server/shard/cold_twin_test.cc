// Random sequences on a shard that evicts rows, against a twin that keeps all.
#include <gtest/gtest.h>

#include "common/base/random.h"
#include "tests/unit/server/shard/cold_test_util.h"

namespace paramo {
namespace {

using wire::Outcome;
using Sent = std::unique_ptr<ShardHarness::Sent>;

// Without a store, every key outside memory is a false positive. Fetches and
// commits lag behind the pushes, deletes and flushes.
TEST(SlowFetchTest, NoUpdateIsLostOrRepeated) {
  for (uint64_t seed = 1; seed <= 100; ++seed) {
    SCOPED_TRACE(testing::Message() << "seed " << seed);
    BitGen gen(seed);
    ShardHarness small, whole;
    for (ShardHarness* h : {&small, &whole}) {
      h->SetTable([&](v1::TableSpec& spec) { spec.set_admit_after(seed % 3); });
      if (h == &small) SetBudget(small, 2);
      h->Apply();
    }
    const std::vector<Key> keys = KeysOf(2, 24);
    std::vector<Sent> sent;
    for (SeqNo seq = 1; seq <= 120; ++seq) {
      const size_t first = gen.Below(keys.size() - 3);
      const std::vector<Key> some = {keys[first],
                                     keys[first + 1 + gen.Below(3)]};
      wire::SectionHeader header = small.Header();
      header.session = 100;
      header.session_epoch = 1;
      header.seq = seq;
      std::vector<float> grads(some.size() * kDim, static_cast<float>(seq));
      if (seed % 2 == 0 && gen.Below(4) == 0) {
        header.codec = wire::Form::kDelete;
        grads.clear();
      }
      small.port().Hold();
      small.port().HoldFetches();
      if (seed > 50) AnnounceTo(small, {keys[gen.Below(24)]}, 2 * seq);
      sent.push_back(small.Push(header, some, grads));
      sent.push_back(whole.Push(header, some, grads));
      sent.push_back(small.Pull(small.Header(), {keys[gen.Below(24)]}));
      if (gen.Below(3) == 0 || seq % 8 == 0) small.port().GoFetches();
      if (gen.Below(3) == 0 || seq % 8 == 0) small.port().Go();
      if (seq % 8 == 0) small.port().GoFetches();
      if (gen.Below(2) == 0) small.FlushLeaving();
      if (gen.Below(4) == 0) small.FlushSome();
    }
    for (const Sent& request : sent) {
      ASSERT_TRUE(request->done());
      ASSERT_EQ(request->code(), absl::StatusCode::kOk);
    }
    EXPECT_EQ(small.shard().table(kTable)->Checksum(),
              whole.shard().table(kTable)->Checksum());
    EXPECT_EQ(small.Pull(small.Header(), keys)->rows_out,
              whole.Pull(whole.Header(), keys)->rows_out);
  }
}

// Random pushes, flushes that succeed or fail, restarts, fetches that come
// late, at a shard with a budget of a tenth; the other keeps everything.
TEST(ColdTwinTest, ABudgetChangesNoBit) {
  for (uint64_t seed = 1; seed <= 10; ++seed) {
    SCOPED_TRACE(seed);
    BitGen gen(seed);
    ShardHarness small, whole;
    for (ShardHarness* h : {&small, &whole}) {
      h->SetTable([](v1::TableSpec& spec) {
        *spec.mutable_rule() = {};
        spec.mutable_rule()->set_name("adagrad");
      });
    }
    small.SetTable([](v1::TableSpec& spec) {
      spec.set_memory_budget(uint64_t{30} * 64 * kShardCount);
    });
    small.Apply();
    whole.Apply();
    const std::vector<Key> keys = KeysOf(2, 300);
    std::vector<Sent> sent;
    for (int i = 0; i < 200; ++i) {
      std::vector<Key> some;
      for (size_t n = 1 + gen.Below(20); n > 0; --n) {
        some.push_back(keys[gen.Below(1 + gen.Below(keys.size()))]);
      }
      std::vector<float> grads(some.size() * kDim);
      for (float& grad : grads) grad = static_cast<float>(gen.Uniform() - 0.5);
      if (gen.Below(4) == 0) small.port().HoldFetches();
      if (seed > 5) AnnounceTo(small, {some[0], keys[gen.Below(300)]}, i);
      // Waiting pushes of no session could pass each other.
      sent.push_back(small.Push(small.Header(), some, grads));
      small.port().GoFetches();
      sent.push_back(whole.Push(whole.Header(), some, grads));
      if (gen.Below(2) == 0) small.FlushLeaving();
      if (gen.Below(8) == 0) small.Flush();
      if (gen.Below(6) == 0) {
        ShardFlush flush;
        small.shard().Collect(10, [&](ShardFlush f) { flush = std::move(f); });
        small.shard().Flushed(flush, absl::UnavailableError("disk"));
      }
      if (gen.Below(40) == 0) {
        small.Restart();
        whole.Restart();
      }
      ASSERT_EQ(small.shard().Checksum(), whole.shard().Checksum());
      ASSERT_EQ(small.Pull(small.Header(), some)->rows_out,
                whole.Pull(whole.Header(), some)->rows_out);
    }
    for (const Sent& push : sent) ASSERT_EQ(push->outcome(), Outcome::kApplied);
    small.Flush();
    EXPECT_LE(small.shard().Report().resident_rows, 30U);
    EXPECT_GT(small.port().fetches(), 10);
    EXPECT_EQ(small.shard().table(kTable)->Checksum(),
              whole.shard().table(kTable)->Checksum());
    EXPECT_EQ(small.shard().Checksum().has_value(), true);
  }
}

// One BSP worker that prefetches exactly, on a shard that applies its rounds in
// two stages.
class PrefetchingWorker : public ShardHarness {
 public:
  PrefetchingWorker(size_t budget_rows, uint32_t admit_after)
      : ShardHarness(SyncKind::kBsp) {
    DeferRounds();
    SetTable([&](v1::TableSpec& spec) { spec.set_admit_after(admit_after); });
    SetBudget(*this, budget_rows);
    Join(0, 100);
  }

  // Pushes to `keys`, and returns the response to a pull or refresh of `next`.
  // Flushes and announcements, drawn from `gen`, come in between.
  std::vector<float> Step(const std::vector<Key>& keys,
                          const std::vector<Key>& next, BitGen gen) {
    const Lsn pulled_at = Pull(Header(), next)->reply.header.lsn;
    if (gen.Below(2) == 0) Flush();
    if (gen.Below(2) == 0) port().HoldFetches();
    if (gen.Below(2) == 0) AnnounceTo(*this, keys, clock_);
    wire::SectionHeader header = Header();
    header.session = 100;
    header.session_epoch = 1;
    header.clock = clock_++;
    header.seq = clock_;
    header.flags = wire::kFlagEndOfClock;
    const auto push =
        Push(header, keys, std::vector<float>(keys.size() * kDim, 1));
    unfinished_rounds += shard().ClaimUnfinishedRound() ? 1 : 0;
    if (gen.Below(4) == 0) FlushLeaving();
    const bool refreshes = gen.Below(4) > 0;
    header.clock = clock_;
    header.flags = refreshes ? wire::kFlagRefresh : 0;
    header.seq = refreshes ? header.epoch : 0;
    header.data_position = gen.Below(4) == 0 ? 0 : pulled_at;
    const auto pull = Pull(header, next);
    port().GoFetches();
    EXPECT_TRUE(pull->done());
    EXPECT_EQ(pull->code(), absl::StatusCode::kOk);
    if (gen.Below(30) == 0) Restart();
    return pull->rows_out;
  }

  int unfinished_rounds = 0;

 private:
  WorkerClock clock_ = 0;
};

TEST(ColdTwinTest, RoundsInTwoStagesChangeNoBit) {
  const std::vector<Key> all = KeysOf(2, 40);
  int unfinished_rounds = 0;
  for (uint64_t seed = 1; seed <= 30; ++seed) {
    SCOPED_TRACE(testing::Message() << "seed " << seed);
    BitGen gen(seed);
    PrefetchingWorker small(3 + seed / 2, seed % 3), whole(0, seed % 3);
    std::vector<Key> keys = {all[0]};
    for (int step = 0; step < 150; ++step) {
      const std::vector<Key> next = {all[gen.Below(2)], all[2 + gen.Below(8)],
                                     all[10 + gen.Below(30)]};
      const BitGen events(gen.Below(uint64_t{1} << 32));
      ASSERT_EQ(small.Step(keys, next, events), whole.Step(keys, next, events));
      keys = next;
    }
    EXPECT_EQ(small.Pull(small.Header(), all)->rows_out,
              whole.Pull(whole.Header(), all)->rows_out);
    EXPECT_GT(small.port().fetches(), 50);
    unfinished_rounds += small.unfinished_rounds;
  }
  EXPECT_GT(unfinished_rounds, 1000);
}

}  // namespace
}  // namespace paramo
