// What the bundles of a training step cost, and the bits that they give.
#include <cmath>
#include <map>
#include <thread>

#include "tests/unit/server/service/step_server.h"

namespace paramo {
namespace {

constexpr uint32_t kManyTables = 26;
constexpr size_t kKeysPerTable = 18;

// Returns how often the request searches the index for each key of a bundle. A
// key that shares its tag with another in its group takes a second search.
double ProbesPerKey(StepServer& server,
                    const std::vector<StepSection>& request) {
  const auto probes = [&] {
    double count = 0;
    for (const auto& [id, table] : server.shard().tables()) {
      count += table->pool(TableShard::Part::kRows).index().probes();
    }
    return count;
  };
  const double before = probes();
  server.Send(request);
  return (probes() - before) / (kManyTables * kKeysPerTable);
}

TEST(StepTest, ProbesTheIndexOncePerKeyAndDirection) {
  for (const SyncKind sync : {SyncKind::kBsp, SyncKind::kAsync}) {
    StepServer server({.tables = kManyTables, .sync = sync});
    BitGen gen(1);
    const StepParts parts = server.Draw(gen, kKeysPerTable, Key{1} << 40);
    server.Send({server.Push(parts)});
    EXPECT_NEAR(ProbesPerKey(server, {server.Pull(parts)}), 1, 0.05);
    EXPECT_NEAR(
        ProbesPerKey(server, {StepServer::At(0, 0, server.Push(parts))}), 1,
        0.05);
  }
}

TEST(StepTest, APullReusesTheRowsThatTheRoundHasFound) {
  for (const bool is_refresh : {false, true}) {
    StepServer server({.tables = kManyTables});
    BitGen gen(1);
    const StepParts parts = server.Draw(gen, kKeysPerTable, Key{1} << 40);
    server.Send({server.Push(parts)});
    const StepSection pull =
        is_refresh ? server.Refresh(parts, {.epoch = 1,
                                            .lsn = server.shard().Report().lsn})
                   : server.Pull(parts);
    EXPECT_NEAR(ProbesPerKey(server, {StepServer::At(0, 0, server.Push(parts)),
                                      StepServer::At(0, 1, pull)}),
                1, 0.05);
  }
}

// The pulls share keys with the round and with each other. Some of those keys
// have rows, some get them, and some have too few pushes to be admitted.
TEST(StepTest, PullsThatWaitForARoundGetWhatLaterPullsGet) {
  constexpr uint32_t kWorkers = 3;
  StepServer server({.tables = 4,
                     .workers = kWorkers,
                     .customize = [](TableId id, v1::TableSpec& spec) {
                       if (id % 2 == 0) spec.set_admit_after(3);
                     }});
  BitGen gen(1);
  for (WorkerClock clock = 0; clock < 10; ++clock) {
    std::vector<StepSection> pulls;
    std::vector<std::shared_ptr<StepResponse>> responses;
    for (WorkerId worker = 0; worker < kWorkers; ++worker) {
      StepParts wanted = server.Draw(gen, 1 + gen.Below(300), 1000);
      wanted[0].keys.push_back(wanted[0].keys.front());
      wanted.push_back(wanted[1]);
      pulls.push_back(server.Pull(wanted));
      responses.push_back(
          server.Send({StepServer::At(worker, clock,
                                      server.Push(server.Draw(gen, 150, 1000))),
                       StepServer::At(worker, clock + 1, pulls.back())}));
    }
    for (WorkerId worker = 0; worker < kWorkers; ++worker) {
      ASSERT_EQ(responses[worker]->Values(),
                server.Send({pulls[worker]})->Values());
    }
  }
}

// Pushes three rows of each of two tables, and pulls one of the six.
std::vector<StepSection> StepThatReadsOneRow(StepServer& server,
                                             ShardId shard) {
  BitGen gen(shard);
  const StepParts parts = server.Draw(gen, 3, Key{1} << 40, shard);
  return {StepServer::At(0, 0, server.Push(parts, shard)),
          StepServer::At(0, 1, server.Pull({{1, {parts[0].keys[0]}}}, shard))};
}

TEST(StepTest, RespondsBeforeItAppliesTheRowsThatNoPullNeeds) {
  StepServer server({.shards = 2, .tables = 2});
  const auto a = StepThatReadsOneRow(server, 0);
  const auto b = StepThatReadsOneRow(server, 1);
  uint64_t at_response = 0;
  server.Send({a[0], b[0], a[1], b[1]},
              [&] { at_response = server.counters().rows_created.Value(); });
  EXPECT_EQ(at_response, 2U);
  EXPECT_EQ(server.counters().rows_created.Value(), 12U);
}

TEST(StepTest, TheShardsNextTaskFindsTheRoundFinished) {
  const std::function<void(StepServer&)> tasks[] = {
      [](StepServer& server) { server.shard().Post([] {}); },
      [](StepServer& server) { server.shard().Checksum(); },
      [](StepServer& server) { server.Send({server.Pull({{1, {0}}})}); },
      [](StepServer& server) {
        server.Send({server.Push({{1, {0}, {}, wire::Form::kDelete}})});
      }};
  for (const auto& task : tasks) {
    absl::Notification release;
    Helpers busy(1);
    while (!busy.Call([&] { release.WaitForNotification(); })) {
      std::this_thread::yield();
    }
    StepServer server({.tables = 2, .helpers = &busy});
    server.Send(StepThatReadsOneRow(server, 0));
    EXPECT_EQ(server.counters().rows_created.Value(), 1U);
    task(server);
    EXPECT_EQ(server.counters().rows_created.Value(), 6U);
    release.Notify();
    busy.Stop();
  }
}

TEST(StepTest, Rule5_6_OnlyARoundWithASyncedTableWaitsForTheDisk) {
  const auto close_level = [](uint32_t tables, const StepPart& pushed) {
    StepServer server(
        {.tables = tables, .customize = [](TableId id, v1::TableSpec& spec) {
           if (id == 1) spec.set_durability(v1::DURABILITY_SYNCED);
         }});
    server.Send({StepServer::At(0, 0, server.Push({pushed}))});
    EXPECT_EQ(server.port().push_level, server.port().close_level);
    return server.port().close_level;
  };
  EXPECT_EQ(close_level(2, {2, {5}, {1, 2, 3, 4}}), Durability::kWritten);
  EXPECT_EQ(close_level(2, {1, {5}, {1, 2, 3, 4}}), Durability::kSynced);
  EXPECT_EQ(close_level(2, {0, {}}), Durability::kWritten);
  EXPECT_EQ(close_level(1, {0, {}}), Durability::kSynced);
}

// Applies a round to `table` by the definition, one row at a time.
void ApplyRoundByRows(const std::vector<StepParts>& workers, Lsn lsn,
                      TableShard& table) {
  const size_t examples = workers.size() * (workers.size() + 1) / 2;
  std::map<Key, std::vector<float>> mean;
  for (size_t worker = 0; worker < workers.size(); ++worker) {
    const StepPart& part = workers[worker][table.config().id - 1];
    const float weight =
        static_cast<float>(worker + 1) / static_cast<float>(examples);
    for (size_t row = 0; row < part.keys.size(); ++row) {
      const auto [sum, first] = mean.try_emplace(part.keys[row], kStepDim);
      for (size_t i = 0; i < kStepDim; ++i) {
        const float grad = part.values[row * kStepDim + i];
        sum->second[i] =
            first ? weight * grad : std::fma(weight, grad, sum->second[i]);
      }
    }
  }
  for (const auto& [key, sum] : mean) {
    const float* grad = sum.data();
    table.Apply({&key, 1}, &grad, {.lsn = lsn});
  }
}

TEST(StepTest, GivesTheBitsOfUpdatingRowByRow) {
  const std::vector<RuleInfo>& rules = ListRules();
  const auto tables = static_cast<uint32_t>(rules.size());
  for (const uint32_t workers : {1, 2, 7}) {
    SCOPED_TRACE(workers);
    BitGen gen(workers);
    StepServer server({.tables = tables,
                       .workers = workers,
                       .customize = [&](TableId id, v1::TableSpec& spec) {
                         spec.mutable_rule()->set_name(rules[id - 1].name);
                         spec.mutable_non_finite()->set_policy(
                             v1::NonFinite::SKIP_ROW);
                       }});
    server.shard().Checksum();  // from now on it is kept up to date
    std::map<TableId, TableShard> twins;
    for (TableId id = 1; id <= tables; ++id) {
      twins.try_emplace(id, server.shard().table(id)->config(), 0);
    }
    for (WorkerClock clock = 0; clock < 10; ++clock) {
      std::vector<StepParts> pushed(workers);
      for (uint32_t turn = 0; turn < workers; ++turn) {
        const auto worker = static_cast<WorkerId>((turn + clock) % workers);
        pushed[worker] = server.Draw(gen, 1 + gen.Below(500), 600);
        for (StepPart& part : pushed[worker]) {
          part.values[gen.Below(part.values.size())] = NAN;
        }
        server.Send({StepServer::At(worker, clock, server.Push(pushed[worker])),
                     StepServer::At(worker, clock + 1,
                                    server.Pull(server.Draw(gen, 20, 600)))});
      }
      for (auto& [id, twin] : twins) {
        ApplyRoundByRows(pushed, server.shard().Report().lsn, twin);
        TableShard& table = *server.shard().mutable_table(id);
        ASSERT_EQ(table.Checksum(), twin.Checksum()) << rules[id - 1].name;
        ASSERT_EQ(table.RollingChecksum(0), twin.Checksum());
      }
    }
  }
}

}  // namespace
}  // namespace paramo
