// Runs collectives on loopback, with one thread per rank.
#include "client/collective/ring.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/resource.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <functional>
#include <map>
#include <memory>
#include <random>
#include <thread>
#include <vector>

#include "client/collective/reduce.h"
#include "common/base/mutex.h"

namespace paramo::collective {
namespace {

using ::testing::Each;
using ::testing::HasSubstr;
using Kind = Operation::Kind;

// The depth of each write on one connection, by the offset of its first byte.
struct Stamps {
  Mutex mu;
  std::map<size_t, int> depths ABSL_GUARDED_BY(mu);
};

// Keeps a rank's depth, which is the longest chain of messages that has reached
// it. That is its time on a network in which each message takes one unit.
class DepthLink final : public link::Link {
 public:
  DepthLink(std::unique_ptr<Link> inner, Stamps& stamps, int& depth)
      : inner_(std::move(inner)), stamps_(stamps), depth_(depth) {}

  absl::StatusOr<size_t> Read(std::span<std::byte> bytes) override {
    auto moved = inner_->Read(bytes);
    if (moved.value_or(0) == 0) return moved;
    offset_ += *moved;
    MutexLock lock(stamps_.mu);
    const int sent_at = std::prev(stamps_.depths.lower_bound(offset_))->second;
    depth_ = std::max(depth_, sent_at + 1);
    return moved;
  }
  absl::StatusOr<size_t> Write(std::span<const std::byte> bytes) override {
    MutexLock lock(stamps_.mu);
    stamps_.depths[offset_] = depth_;
    auto moved = inner_->Write(bytes);
    offset_ += moved.value_or(0);
    return moved;
  }
  pollfd ReadEvent() const override { return inner_->ReadEvent(); }
  pollfd WriteEvent() const override { return inner_->WriteEvent(); }

 private:
  const std::unique_ptr<Link> inner_;
  Stamps& stamps_;
  int& depth_;
  size_t offset_ = 0;
};

struct Rank {
  absl::Status Call(Kind kind, ConstElements input, Elements output,
                    ReduceOp op = ReduceOp::kSum, uint32_t root = 0) {
    return ring.Run(Operation::Of(kind, input, output, op, root), input.data,
                    output.data);
  }
  // Returns how much deeper the call has left this rank.
  int Hops(Kind kind, ConstElements input, Elements output) {
    const int before = depth;
    EXPECT_EQ(Call(kind, input, output), absl::OkStatus());
    return depth - before;
  }

  uint32_t index;
  Ring& ring;
  const int& depth;
};

void OnRanks(uint32_t size, const std::function<void(Rank)>& body) {
  rlimit files = {};  // 32 ranks have 1,312 sockets
  ASSERT_EQ(getrlimit(RLIMIT_NOFILE, &files), 0);
  files.rlim_cur = files.rlim_max;
  ASSERT_EQ(setrlimit(RLIMIT_NOFILE, &files), 0);
  std::vector<link::Endpoint> endpoints(size);
  std::vector<std::string> addresses;
  for (link::Endpoint& endpoint : endpoints) {
    endpoint = link::Endpoint::Listen("127.0.0.1:0").value();
    addresses.push_back(endpoint.address().ToString());
  }
  std::vector<std::array<Stamps, 8>> stamps(size);  // by sender and hop
  const auto run = [&](uint32_t rank) {
    link::Waiter waiter(absl::Minutes(2), absl::OkStatus);
    Mesh mesh =
        Mesh::Connect({1, rank, addresses}, endpoints[rank], waiter).value();
    int depth = 0;
    for (size_t i = 0; i < mesh.hops.size(); ++i) {
      auto& [to, from] = mesh.hops[i];
      to.link = std::make_unique<DepthLink>(std::move(to.link), stamps[rank][i],
                                            depth);
      from.link = std::make_unique<DepthLink>(
          std::move(from.link), stamps[(rank + size - (1U << i)) % size][i],
          depth);
    }
    uint64_t bytes_sent = 0;
    Ring ring(std::move(mesh), waiter, bytes_sent);
    body({rank, ring, depth});
  };
  std::vector<std::jthread> threads(size);
  for (uint32_t rank = 0; rank < size; ++rank)
    threads[rank] = std::jthread(run, rank);
}

// Small calls take one agreement. A large all-reduce then has 2 x 31 hops.
TEST(RingTest, SmallCallsOf32RanksTakeFiveHops) {
  constexpr int kAgreement = 5;
  OnRanks(32, [&](Rank rank) {
    std::vector<int32_t> small(32, static_cast<int32_t>(rank.index) + 1);
    std::vector<int32_t> all(32 * small.size());
    EXPECT_EQ(rank.Hops(Kind::kAllGather, small, all), kAgreement);
    for (size_t i = 0; i < all.size(); ++i) ASSERT_EQ(all[i], i / 32 + 1);
    EXPECT_EQ(rank.Hops(Kind::kAllReduce, small, small), kAgreement);
    EXPECT_THAT(small, Each(32 * 33 / 2));
    std::vector<float> large(kOfferPayloadBytes / sizeof(float) + 1);
    EXPECT_EQ(rank.Hops(Kind::kAllReduce, large, large), kAgreement + 62);
    small[0] = static_cast<int32_t>(rank.index);
    EXPECT_LE(rank.Hops(Kind::kBroadcast, small, small), kAgreement);
    EXPECT_EQ(small[0], 0);
  });
}

// A hybrid step has two rounds, each with a header and a trailer.
TEST(RingTest, ControlDepthOfAStepDoesNotGrowWithItsBuckets) {
  OnRanks(32, [](Rank rank) {
    const std::vector<uint8_t> note(200);
    std::vector<uint8_t> notes(32 * note.size());
    for (const int buckets : {1, 8}) {
      int control = rank.Hops(Kind::kAllGather, note, notes);
      rank.ring.set_agreed(true);
      for (int i = 0; i < buckets; ++i) {
        std::vector<int32_t> bucket(kOfferPayloadBytes / 2, i);
        control += rank.Hops(Kind::kAllReduce, bucket, bucket) - 2 * 31;
        EXPECT_EQ(std::ranges::count(bucket, 32 * i), std::ssize(bucket));
      }
      rank.ring.set_agreed(false);
      for (int i = 0; i < 3; ++i)
        control += rank.Hops(Kind::kAllGather, note, notes);
      EXPECT_EQ(control, 4 * 5);
    }
  });
}

// Sums of these depend on their order, and extremes on the order of operands.
std::vector<uint8_t> AwkwardValues(ElementType type, size_t count,
                                   std::mt19937& random) {
  std::vector<float> values(count);
  for (size_t i = 0; i < count; ++i) {
    const float normal = std::normal_distribution<float>()(random);
    values[i] = i % 3 == 2 ? std::copysign(0.0F, normal) : normal;
  }
  std::vector<uint8_t> bytes(count * ElementBytes(type));
  if (type == ElementType::kF32) {
    std::ranges::copy(std::as_bytes(std::span(values)),
                      reinterpret_cast<std::byte*>(bytes.data()));
  } else {
    Narrow(values, {bytes.data(), count, type});
  }
  return bytes;
}

// Reduces `values`, which have the same number of elements for each rank, and
// returns the result. Zeros extend each segment to `segment_bytes`, which
// selects the algorithm. Odd ranks work in place.
std::vector<uint8_t> ReduceInSegments(Rank rank, uint32_t size, Kind kind,
                                      ElementType type, ReduceOp op,
                                      const std::vector<uint8_t>& values,
                                      size_t segment_bytes) {
  const size_t used = values.size() / size;
  std::vector<uint8_t> input(size * segment_bytes);
  for (size_t i = 0; i < size; ++i) {
    std::copy_n(values.data() + i * used, used,
                input.data() + i * segment_bytes);
  }
  std::vector<uint8_t> other(input.size());
  uint8_t* output = rank.index % 2 == 1 ? input.data() : other.data();
  const size_t segments = kind == Kind::kReduceScatter ? 1 : size;
  const size_t count = segment_bytes / ElementBytes(type);
  EXPECT_EQ(rank.Call(kind, {input.data(), size * count, type},
                      {output, segments * count, type}, op),
            absl::OkStatus());
  std::vector<uint8_t> result;
  for (size_t i = 0; i < segments; ++i) {
    std::copy_n(output + i * segment_bytes, used, std::back_inserter(result));
  }
  return result;
}

void ExpectSameBits(Rank rank, uint32_t size, ElementType type, ReduceOp op,
                    std::mt19937& random) {
  for (const size_t count : {0, 1, 4, 101}) {
    const auto values = AwkwardValues(type, size * count, random);
    for (const Kind kind : {Kind::kAllReduce, Kind::kReduceScatter}) {
      const auto small = ReduceInSegments(rank, size, kind, type, op, values,
                                          values.size() / size);
      const auto large = ReduceInSegments(rank, size, kind, type, op, values,
                                          kOfferPayloadBytes);
      EXPECT_TRUE(small == large) << size << " ranks, " << count;
    }
  }
}

TEST(RingTest, SmallReductionsHaveTheBitsOfTheRing) {
  for (const uint32_t size : {2, 3, 4, 7}) {
    OnRanks(size, [&](Rank rank) {
      std::mt19937 random(rank.index);
      for (const auto type : {ElementType::kF32, ElementType::kBf16}) {
        for (const auto op : {ReduceOp::kSum, ReduceOp::kMean, ReduceOp::kMin,
                              ReduceOp::kMax}) {
          ExpectSameBits(rank, size, type, op, random);
        }
      }
    });
  }
}

TEST(RingTest, SmallAndLargeCallsMismatchAndLeaveTheLinksUsable) {
  OnRanks(6, [](Rank rank) {
    std::vector<int32_t> values(rank.index == 4 ? 5000 : 3, 1);
    const absl::Status status = rank.Call(Kind::kAllReduce, values, values);
    EXPECT_TRUE(absl::IsInvalidArgument(status));
    EXPECT_THAT(std::string(status.message()),
                HasSubstr("rank 4 called all_reduce(int32[5000], sum)"));
    values.resize(3);
    EXPECT_EQ(rank.Call(Kind::kAllReduce, values, values), absl::OkStatus());
    EXPECT_THAT(values, Each(6));
  });
}

// Returns the error of a barrier in which rank 1 sends these words.
absl::Status BarrierAgainst(const std::vector<uint64_t>& words) {
  auto own = link::Endpoint::Listen("127.0.0.1:0").value();
  auto other = link::Endpoint::Listen("127.0.0.1:0").value();
  const std::vector<std::string> addresses = {own.address().ToString(),
                                              other.address().ToString()};
  link::Waiter waiter(absl::Minutes(2), absl::OkStatus);
  Mesh peer = Mesh::Connect({1, 1, addresses}, other, waiter).value();
  uint64_t bytes_sent = 0;
  Ring ring(Mesh::Connect({1, 0, addresses}, own, waiter).value(), waiter,
            bytes_sent);
  link::Peer& to = peer.hops[0].to;
  EXPECT_EQ(link::Transfer({.sends = {{std::as_bytes(std::span(words))}}}, to,
                           to, waiter),
            absl::OkStatus());
  const std::vector<float> none;
  return ring.Run(Operation::Of(Kind::kAllGather, none, none), nullptr,
                  nullptr);
}

TEST(RingTest, RejectsMalformedOffers) {
  constexpr auto kCall = static_cast<uint64_t>(Kind::kAllGather);
  constexpr uint64_t kByte = uint64_t{1} << 32;  // of the payload
  EXPECT_EQ(BarrierAgainst({32, kCall, 0, 0, 0}), absl::OkStatus());
  for (const std::vector<uint64_t>& words :
       std::vector<std::vector<uint64_t>>{{0},
                                          {UINT64_MAX},
                                          {8, kCall},
                                          {32, kCall, 0, 0, kByte},
                                          {32, kCall, 0, 0, 20000 * kByte},
                                          {40, kCall, 0, 0, kByte, 7},
                                          {64, kCall, 0, 0, 0, 0, 0, 0, 0}}) {
    EXPECT_TRUE(absl::IsInternal(BarrierAgainst(words))) << words[0];
  }
}

}  // namespace
}  // namespace paramo::collective
