// Both kinds of layer against std::map, and their placement by LayerCache.
#include <gtest/gtest.h>

#include <future>
#include <map>
#include <numeric>
#include <optional>
#include <random>
#include <string>

#include "client/loading/disk_layer.h"
#include "client/loading/layer_cache.h"
#include "client/loading/memory_layer.h"

namespace paramo::serving {
namespace {

using Contents = std::map<Key, std::optional<std::string>>;

const uint8_t* BytesOf(const std::string& value) {
  return reinterpret_cast<const uint8_t*>(value.data());
}

// Removals come first, and overlap with each other and with the rows.
Contents AddRandomKeys(LayerBuilder& builder, const LayerSize& size) {
  std::mt19937_64 random(size.keys_max);
  Contents contents;
  for (uint64_t i = 0; i < size.keys_max; ++i) {
    const Key key = random() % size.keys_max - 1;  // includes 0 and the highest
    auto& value = contents[key];
    if (value.has_value()) continue;
    if (i >= size.keys_max / 3) {
      value = std::to_string(random());
      value->resize(size.value_bytes, 'x');
    }
    EXPECT_TRUE(builder.Add(key, value ? BytesOf(*value) : nullptr).ok());
  }
  return contents;
}

void ExpectFaithfulLayer(LayerBuilder& builder, const LayerSize& size) {
  Contents expected = AddRandomKeys(builder, size);
  const auto layer = builder.Finish().value();
  Contents seen;
  const auto note = [&](Key key, const uint8_t* value) {
    EXPECT_FALSE(seen.contains(key));
    auto& copy = seen[key];
    if (value != nullptr) copy.emplace(value, value + size.value_bytes);
  };

  std::vector<Key> keys(size.keys_max + 10);
  std::iota(keys.begin(), keys.end(), Key{0} - 5);
  std::vector<uint32_t> pending(keys.size());
  std::iota(pending.begin(), pending.end(), 0);
  const auto on_key = [&](uint32_t i, auto value) { note(keys[i], value); };
  ASSERT_TRUE(layer->Find(keys, pending, on_key).ok());
  EXPECT_EQ(seen, expected);
  EXPECT_EQ(pending.size(), keys.size() - expected.size());
  for (const uint32_t i : pending) EXPECT_FALSE(expected.contains(keys[i]));

  seen.clear();
  const auto on_batch = [&](auto batch, const uint8_t* values) {
    for (size_t i = 0; i < batch.size(); ++i) {
      note(batch[i], values + i * size.value_bytes);
    }
    return absl::OkStatus();
  };
  ASSERT_TRUE(layer->Scan(on_batch).ok());
  std::erase_if(expected, [](const auto& entry) { return !entry.second; });
  EXPECT_EQ(seen, expected);
  EXPECT_EQ(layer->rows(), expected.size());
}

// A key and 8 bytes have the size of a tombstone, and 5,000 exceed a page.
constexpr LayerSize kSizes[] = {{4, 0},    {2, 1},     {8, 1023},
                                {7, 1024}, {64, 9000}, {5000, 90}};

TEST(Layer, InMemoryEqualsAMap) {
  for (const LayerSize& size : kSizes) {
    SCOPED_TRACE(size.keys_max);
    ExpectFaithfulLayer(*TryBuildInMemory(size), size);
  }
}

TEST(Layer, OnDiskEqualsAMap) {
  ScratchStore scratch(testing::TempDir());
  for (const LayerSize& size : kSizes) {
    SCOPED_TRACE(size.keys_max);
    const DiskLayerOptions options = {.value_bytes = size.value_bytes,
                                      .filter_bytes = size.keys_max,
                                      .sort_bytes = 64 << 10};
    ExpectFaithfulLayer(*BuildOnDisk(*scratch.Open().value(), options).value(),
                        size);
  }
}

class LayerCacheTest : public testing::Test {
 protected:
  static constexpr LayerSize kSize = {100, 1000};

  std::shared_ptr<const Layer> Get(const char* id, Key keys = kSize.keys_max) {
    const auto fill = [&](LayerBuilder& builder) {
      const std::string value(kSize.value_bytes, 'x');
      absl::Status status;
      for (Key key = 0; key < keys; ++key) {
        status.Update(builder.Add(key, BytesOf(value)));
      }
      return status;
    };
    return cache_.GetLayer({.id = id, .size = kSize}, load_, fill).value();
  }

  LoadContext load_ = {.proceed = absl::OkStatus, .moves_to_memory = true};
  MetricsRegistry metrics_;
  LayerCache cache_{MemoryLayerBytes(kSize) * 3 / 2, testing::TempDir(),
                    metrics_};
};

TEST_F(LayerCacheTest, KeepsALayerOnDiskUntilItFits) {
  auto first = Get("a");
  auto second = Get("b");
  EXPECT_EQ(first->disk_bytes(), 0U);
  EXPECT_GT(second->disk_bytes(), 0U);
  EXPECT_EQ(Get("a"), first);
  EXPECT_EQ(Get("b"), second);
  const uint64_t refused = load_.refused_bytes;
  EXPECT_FALSE(cache_.HasRoomFor(refused));

  first.reset();
  EXPECT_TRUE(cache_.HasRoomFor(refused));
  second = Get("b");
  EXPECT_EQ(cache_.disk_bytes(), 0U);
  EXPECT_EQ(cache_.memory_bytes(), MemoryLayerBytes(kSize));
}

TEST_F(LayerCacheTest, ConcurrentLoadsShareLayersAndTheLimit) {
  LoadContext waiting = {.proceed = absl::OkStatus};
  std::future<std::shared_ptr<const Layer>> same;
  const auto unused = [](LayerBuilder&) {
    return absl::InternalError("twice");
  };
  const auto fill = [&](LayerBuilder&) {
    same = std::async(std::launch::async, [&] {
      return cache_.GetLayer({"a", kSize}, waiting, unused).value();
    });
    EXPECT_GT(Get("b")->disk_bytes(), 0U);
    return absl::OkStatus();
  };
  const auto layer = cache_.GetLayer({"a", kSize}, load_, fill).value();
  EXPECT_EQ(same.get(), layer);
}

TEST_F(LayerCacheTest, PutsALayerOnDiskThatExceedsItsEstimate) {
  const auto layer = Get("a", kSize.keys_max + 1);
  EXPECT_EQ(layer->rows(), kSize.keys_max + 1);
  EXPECT_GT(layer->disk_bytes(), 0U);
  EXPECT_EQ(load_.refused_bytes, kUnlimited);
}

}  // namespace
}  // namespace paramo::serving
