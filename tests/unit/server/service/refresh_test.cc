// Refreshes: pulls that return only the rows that have changed.
#include <gmock/gmock.h>

#include <ctime>

#include "paramo/v1/data.pb.h"
#include "tests/unit/server/service/step_server.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

// What a client keeps between the early pull and the refresh.
struct EarlyRows {
  EarlyRows(StepServer& server, StepParts wanted) : parts(std::move(wanted)) {
    const auto response = server.Send({server.Pull(parts)});
    header = response->reply.pull.at(0).header;
    rows = response->Values();
  }

  // Copies the refreshed rows over the early ones, and returns their indices.
  std::vector<size_t> Patch(const std::string& block) {
    std::vector<size_t> widths, changed;
    for (const StepPart& part : parts) {
      const Codec& codec = **FindCodec(wire::Form::CodecOf(part.codec));
      widths.insert(
          widths.end(), part.keys.size(),
          wire::Form(part.codec).RowBytes(codec.row_bytes(kStepDim), kStepDim));
    }
    std::vector<uint64_t> bitmap((widths.size() + 63) / 64);
    size_t from =
        block.copy(reinterpret_cast<char*>(bitmap.data()), bitmap.size() * 8);
    for (size_t i = 0, to = 0; i < widths.size(); to += widths[i++]) {
      if ((bitmap[i / 64] >> (i % 64) & 1) == 0) continue;
      rows.replace(to, widths[i], block, from, widths[i]);
      from += widths[i];
      changed.push_back(i);
    }
    EXPECT_EQ(from, block.size());
    return changed;
  }

  std::vector<size_t> Refresh(StepServer& server) {
    auto changed =
        Patch(server.Send({server.Refresh(parts, header)})->Values());
    EXPECT_EQ(rows, EarlyRows(server, parts).rows);
    return changed;
  }

  StepParts parts;
  wire::SectionReplyHeader header;
  std::string rows;
};

StepPart Ones(TableId table, const std::vector<Key>& keys) {
  return {table, keys, std::vector<float>(keys.size() * kStepDim, 1)};
}

TEST(RefreshTest, ReturnsExactlyTheKeysThatTheRoundShares) {
  StepServer server({.workers = 2});
  EarlyRows early(server, {{1, {1, 2, 3, 2}}, {2, {1, 2}}, {3, {2}}});
  const auto step = [&](WorkerId worker, const StepParts& pushed) {
    return server.Send(
        {StepServer::At(worker, 0, server.Push(pushed)),
         StepServer::At(worker, 1, server.Refresh(early.parts, early.header))});
  };
  const auto first = step(0, {Ones(1, {2, 9}), Ones(2, {3})});
  EXPECT_FALSE(first->done.HasBeenNotified());
  const auto last = step(1, {Ones(2, {1})});
  EXPECT_THAT(early.Patch(first->Values()), ElementsAre(1, 3, 4));
  EXPECT_EQ(last->Values(), first->Values());
  EXPECT_EQ(early.rows, EarlyRows(server, early.parts).rows);
  // A retry comes after the round is finished.
  EXPECT_THAT(early.Refresh(server), ElementsAre(1, 3, 4));
}

TEST(RefreshTest, SendsAllRowsWhenTheShardCannotTellWhatChanged) {
  StepServer server({});
  const std::function<void(EarlyRows&)> doubts[] = {
      [](EarlyRows& early) { early.header.epoch = 0; },
      [](EarlyRows& early) { ++early.header.epoch; },
      [](EarlyRows& early) { ++early.header.lsn; },
      [&](EarlyRows&) { server.NextTerm(); },
      [&](EarlyRows&) { server.Alter(1); }};
  server.Send({server.Push({Ones(1, {1})})});
  for (const auto& doubt : doubts) {
    EarlyRows early(server, {{1, {1, 2}}});
    EXPECT_THAT(early.Refresh(server), IsEmpty());
    doubt(early);
    EXPECT_THAT(early.Refresh(server), ElementsAre(0, 1));
  }
}

TEST(RefreshTest, SendsTheInitialValueOfAnExpiredRow) {
  StepServer server(
      {.tables = 1, .customize = [](TableId, v1::TableSpec& spec) {
         spec.set_expire_after_seconds(1);
       }});
  server.Send({server.Push({Ones(1, {1})})});
  EarlyRows early(server, {{1, {1}}});
  const auto now = static_cast<uint32_t>(std::time(nullptr));
  for (uint32_t second = 10; second < 200; ++second) {
    const Date date = {absl::FromUnixSeconds(now + second), /*agreed=*/true};
    server.shard().Post([&] { server.shard().ExpireRows(date); });
  }
  EXPECT_THAT(early.Refresh(server), ElementsAre(0));
  EXPECT_EQ(early.rows, std::string(kStepRowBytes, 0));
}

TEST(RefreshTest, MustNameItsShard) {
  StepServer server({});
  v1::Request request;
  auto& pull = *request.add_pull();
  pull.set_table(1);
  pull.set_keys(std::string(sizeof(Key), 0));
  pull.set_flags(v1::SECTION_FLAG_REFRESH);
  const auto response = std::make_shared<StepResponse>();
  server.service().Handle(std::make_unique<IncomingCall>(
      response, Rope::FromString(request.SerializeAsString()),
      DataMethod::kPull, /*first=*/false, absl::InfiniteDuration()));
  EXPECT_THAT(response->reply.pull.at(0).message,
              testing::HasSubstr("must name its shard"));
}

// A push, assign or delete from outside the job, or nothing.
void Disturb(StepServer& server, BitGen& gen) {
  constexpr uint32_t kForms[] = {0, wire::Form::kAssign, wire::Form::kDelete};
  if (gen.Below(3) > 0) return;
  StepPart part = server.Draw(gen, 20, 100)[gen.Below(3)];
  part.codec = kForms[gen.Below(3)];
  if (part.codec == wire::Form::kDelete) part.values.clear();
  server.Send({server.Push({part})});
}

TEST(RefreshTest, PatchedRowsEqualAPlainPullAfterAnyChanges) {
  const uint32_t codecs[] = {0, (*FindCodec("bf16"))->id,
                             (*FindCodec("int8"))->id,
                             wire::Form::kSlots | wire::Form::kCounters};
  for (uint64_t seed = 1; seed <= 8; ++seed) {
    SCOPED_TRACE(seed);
    BitGen gen(seed);
    StepServer server(
        {.sync = seed % 4 == 0 ? SyncKind::kAsync : SyncKind::kBsp,
         .customize = [](TableId id, v1::TableSpec& spec) {
           if (id == 2) spec.set_admit_after(3);
           if (id == 1) spec.set_max_rows(40);
         }});
    for (WorkerClock clock = 0; clock < 100; ++clock) {
      StepParts parts = server.Draw(gen, 1 + gen.Below(90), 100);
      parts.resize(1 + gen.Below(3));
      for (StepPart& part : parts) part.codec = codecs[gen.Below(4)];
      EarlyRows early(server, parts);
      Disturb(server, gen);
      server.shard().Post([&] { server.shard().ExpireRows(Date()); });
      if (gen.Below(20) == 0) server.NextTerm();
      Disturb(server, gen);
      const auto response = server.Send(
          {StepServer::At(0, clock, server.Push(server.Draw(gen, 30, 100))),
           StepServer::At(0, clock + 1, server.Refresh(parts, early.header)),
           StepServer::At(0, clock + 1, server.Pull(parts))});
      early.Patch(response->Values(0));
      ASSERT_EQ(early.rows, response->Values(1)) << clock;
      ASSERT_EQ(early.rows, EarlyRows(server, parts).rows) << clock;
    }
  }
}

}  // namespace
}  // namespace paramo
