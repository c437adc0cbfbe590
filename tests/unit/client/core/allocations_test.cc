// How often a call asks operator new for memory, from the caller's arrays to
// his future. Once: for the state of that future, which he may keep for as long
// as he likes. Not counted are the message's block, which malloc gives and gRPC
// takes over, and the reply as the transport and ParseReply bring it.
#include <gtest/gtest.h>

#include <atomic>
#include <cstdlib>
#include <cstring>
#include <new>
#include <utility>
#include <vector>

#include "client/core/calls/errors.h"
#include "client/core/calls/wire_request.h"
#include "common/routing/routing.h"
#include "tests/unit/client/core/calls.h"

namespace {
std::atomic<bool> counting{false};
std::atomic<int> allocations{0};
}  // namespace

// Not inlined, or GCC takes malloc and free for the wrong partners.
[[gnu::noinline]] void* operator new(size_t size) {
  if (counting) ++allocations;
  if (void* memory = std::malloc(size)) return memory;
  throw std::bad_alloc();
}
[[gnu::noinline]] void* operator new(size_t size, std::align_val_t alignment) {
  if (counting) ++allocations;
  const size_t align = static_cast<size_t>(alignment);
  const size_t whole = (size + align - 1) / align * align;
  if (void* memory = std::aligned_alloc(align, whole)) return memory;
  throw std::bad_alloc();
}
[[gnu::noinline]] void operator delete(void* memory) noexcept {
  std::free(memory);
}
[[gnu::noinline]] void operator delete(void* memory, size_t) noexcept {
  std::free(memory);
}
[[gnu::noinline]] void operator delete(void* memory,
                                       std::align_val_t) noexcept {
  std::free(memory);
}
[[gnu::noinline]] void operator delete(void* memory, size_t,
                                       std::align_val_t) noexcept {
  std::free(memory);
}

namespace paramo::client {
namespace {

constexpr uint32_t kShards = kShardsDefault;
constexpr uint32_t kDim = 8;
constexpr absl::Duration kNow = absl::Seconds(100);

// What a server says that takes all pushes and has only zeros.
wire::ReplyView AnswerTo(const Outgoing& out) {
  std::vector<wire::SectionReply> pushes;
  std::vector<wire::SectionReply> pulls;
  std::vector<size_t> sizes;
  for (const Outgoing::Section& section : out.sections) {
    const Parcel& parcel = out.call->parcels[section.parcel];
    wire::SectionReply reply;
    reply.header.shard = parcel.shard;
    reply.header.epoch = section.header.epoch;
    reply.header.history = section.header.history;
    reply.header.lsn = 1;
    (parcel.is_pull ? pulls : pushes).push_back(reply);
    if (parcel.is_pull) sizes.push_back((parcel.end - parcel.begin) * kDim * 4);
  }
  wire::ReplyWriter writer;
  writer.Begin(/*id=*/1, /*state_version=*/1, pushes.size(), sizes);
  for (size_t i = 0; i < sizes.size(); ++i) {
    std::memset(writer.values(i), 0, sizes[i]);
  }
  const Message message =
      writer.Take(absl::MakeSpan(pushes), absl::MakeSpan(pulls));
  return *wire::ParseReply(Rope::FromString(std::string(
      reinterpret_cast<const char*>(message[0].data()), message[0].size())));
}

// Goes the way of a call in Core, without its locks and threads.
class AllocationsTest : public testing::Test {
 protected:
  AllocationsTest() {
    Effects effects;
    delivery_.OnMap(MakeMap(MakeState(/*version=*/1, kShards, /*epoch=*/1)),
                    kNow, effects);
    for (ShardId shard = 0; shard < kShards; ++shard) {
      while (ShardOf(/*table=*/1, keys_[shard], kShards) != shard) {
        ++keys_[shard];
      }
    }
  }

  std::shared_ptr<Call> NewCall(bool is_push) {
    std::shared_ptr<Call> call = calls_.Take();
    call->session = session_;
    call->start = kNow;
    call->deadline = kNow + absl::Seconds(30);
    call->is_push = is_push;
    Part& part = call->parts.emplace_back();
    part.is_pull = !is_push;
    part.handle = handle_;
    part.keys = keys_;
    if (is_push) {
      part.grads = rows_;
    } else {
      part.rows = rows_;
    }
    part.key_split = SplitKeys(/*table=*/1, keys_, kShards);
    MakeParcels({.shard_count = kShards}, *call);
    return call;
  }

  void Carry(std::shared_ptr<Call> call) {
    Effects effects;
    delivery_.Start(std::move(call), kNow, effects);
    for (Outgoing& out : std::exchange(effects.send, {})) {
      const Message message =
          WriteRequest(out, /*id=*/1, /*cluster_id=*/1,
                       [](size_t bytes) { return Buffer(bytes); });
      counting = false;
      const wire::ReplyView reply = AnswerTo(out);
      counting = true;
      const uint64_t flight = out.flight;
      delivery_.OnWritten(std::move(out), effects);
      Claimed claimed = delivery_.Claim(flight, kNow, effects);
      const SectionResults results = ReadReply(reply, claimed);
      delivery_.OnReply(std::move(claimed), results, kNow, effects);
    }
    for (std::shared_ptr<Call>& done : effects.done) {
      KeepPromise(*done, kNow);
      calls_.Give(std::move(done));
    }
  }

  // Of one call, behind some that warm it all up.
  int CountOne(bool is_push) {
    for (int i = 0; i < 10; ++i) {
      allocations = 0;
      counting = true;
      std::shared_ptr<Call> call = NewCall(is_push);
      if (is_push) {
        Promise<Result<PushAck>> promise;
        call->promise = promise;
        Carry(std::move(call));
        EXPECT_TRUE(promise.future().get().ok());
      } else {
        Promise<Status> promise;
        call->promise = promise;
        Carry(std::move(call));
        EXPECT_TRUE(promise.future().get().ok());
      }
      counting = false;
    }
    return allocations;
  }

  const std::shared_ptr<const TableHandle> handle_ = MakeHandle(1, kDim);
  const std::shared_ptr<Session> session_ =
      std::make_shared<Session>(7, 1, kShards);
  std::vector<uint64_t> keys_ = std::vector<uint64_t>(kShards);
  std::vector<float> rows_ = std::vector<float>(kShards * kDim);
  CallPool calls_;
  Delivery delivery_{1};
};

TEST_F(AllocationsTest, ACallToAllShardsAsksForItsFutureAlone) {
  EXPECT_EQ(CountOne(/*is_push=*/true), 1);
  EXPECT_EQ(CountOne(/*is_push=*/false), 1);
}

TEST_F(AllocationsTest, ACallThatSomebodyRefersToIsNotUsedAgain) {
  std::shared_ptr<Call> call = calls_.Take();
  call->clock = 5;
  const std::shared_ptr<Call> queued = call;
  calls_.Give(std::move(call));
  EXPECT_EQ(queued->clock, 5u);
  call = calls_.Take();
  EXPECT_NE(call, queued);
  call->clock = 6;
  const Call* const memory = call.get();
  calls_.Give(std::move(call));
  call = calls_.Take();
  EXPECT_EQ(call.get(), memory);
  EXPECT_EQ(call->clock, 0u);
}

}  // namespace
}  // namespace paramo::client
