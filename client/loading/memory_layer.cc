#include "client/loading/memory_layer.h"

#include <sys/mman.h>

#include <algorithm>
#include <array>
#include <bit>
#include <cstdlib>
#include <cstring>
#include <span>
#include <utility>

#include "common/base/random.h"
#include "common/base/status.h"

namespace paramo::serving {
namespace {

constexpr uint64_t kMemoryKeysMax = (uint64_t{1} << 31) - 1;
// The cache misses of this many keys overlap.
constexpr size_t kProbeBatch = 32;
// Larger layers bypass malloc, so that dropping one frees its memory at once.
constexpr size_t kMappedBytesMin = size_t{256} << 10;

struct FreeRegion {
  size_t bytes;
  void operator()(uint8_t* region) const {
    if (bytes < kMappedBytesMin) return std::free(region);
    munmap(region, bytes);
  }
};
using Region = std::unique_ptr<uint8_t, FreeRegion>;

Region AllocateZeros(size_t bytes) {
  if (bytes < kMappedBytesMin) {
    return Region(static_cast<uint8_t*>(std::calloc(bytes, 1)), {bytes});
  }
  void* region = mmap(nullptr, bytes, PROT_READ | PROT_WRITE,
                      MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (region == MAP_FAILED) return Region(nullptr, {0});
  madvise(region, bytes, MADV_HUGEPAGE);  // a refusal only costs speed
  return Region(static_cast<uint8_t*>(region), {bytes});
}

constexpr uint64_t SlotsFor(uint64_t keys) { return 2 * keys + 2; }

// Keys with values fill `keys_` from the front, and removed keys from the back.
// The index uses linear probing. A slot holds a key's position plus 1 in its
// low bits and a part of the key's hash in the others, or 0 if it is empty.
class MemoryLayer final : public Layer {
 public:
  MemoryLayer(const LayerSize& size, Region region)
      : size_(size),
        region_(std::move(region)),
        keys_(reinterpret_cast<Key*>(region_.get())),
        slots_(reinterpret_cast<uint32_t*>(keys_ + size.keys_max)),
        values_(reinterpret_cast<uint8_t*>(slots_ + SlotsFor(size.keys_max))),
        position_mask_(std::bit_ceil(size.keys_max + 1) - 1),
        first_removed_(size.keys_max) {}

  absl::Status Append(Key key, const uint8_t* value) {
    if (rows_ == first_removed_) return absl::OutOfRangeError("layer is full");
    if (value == nullptr) {
      keys_[--first_removed_] = key;
    } else {
      std::memcpy(ValueAt(rows_), value, size_.value_bytes);
      keys_[rows_++] = key;
    }
    return absl::OkStatus();
  }

  void BuildIndex() {
    slot_count_ = SlotsFor(key_count());
    IndexRange(first_removed_, size_.keys_max);
    IndexRange(0, rows_);
  }

  absl::Status Find(std::span<const Key> keys, std::vector<uint32_t>& pending,
                    OnKey visit) const override {
    size_t kept = 0;
    std::array<Probe, kProbeBatch> probes;
    for (size_t first = 0; first < pending.size(); first += kProbeBatch) {
      const size_t count = std::min(kProbeBatch, pending.size() - first);
      for (size_t i = 0; i < count; ++i) {
        probes[i] = ProbeFor(keys[pending[first + i]]);
        __builtin_prefetch(slots_ + probes[i].slot);
      }
      for (size_t i = 0; i < count; ++i) {
        if (SeekTag(probes[i])) PrefetchRow(PositionAt(probes[i]));
      }
      for (size_t i = 0; i < count; ++i) {
        const uint32_t index = pending[first + i];
        if (SeekKey(keys[index], probes[i])) {
          const size_t position = PositionAt(probes[i]);
          visit(index, position < rows_ ? ValueAt(position) : nullptr);
        } else {
          pending[kept++] = index;
        }
      }
    }
    pending.resize(kept);
    return absl::OkStatus();
  }

  absl::Status Scan(OnBatch visit) const override {
    const size_t batch =
        std::max<size_t>(1, kScanBatchBytes / size_.value_bytes);
    for (size_t first = 0; first < rows_; first += batch) {
      PARAMO_RETURN_IF_ERROR(visit(
          {keys_ + first, std::min(batch, rows_ - first)}, ValueAt(first)));
    }
    return absl::OkStatus();
  }

  uint64_t rows() const override { return rows_; }
  uint64_t memory_bytes() const override {
    // Unused capacity is never touched, except within a huge page of an array.
    constexpr uint64_t kSlackBytes = uint64_t{12} << 20;
    return std::min(
        MemoryLayerBytes(size_),
        MemoryLayerBytes({size_.value_bytes, key_count()}) + kSlackBytes);
  }
  uint64_t disk_bytes() const override { return 0; }
  bool damaged() const override { return false; }

 private:
  struct Probe {
    size_t slot;
    uint32_t tag;
  };

  size_t key_count() const { return rows_ + size_.keys_max - first_removed_; }
  uint8_t* ValueAt(size_t position) const {
    return values_ + position * size_.value_bytes;
  }
  size_t PositionAt(const Probe& probe) const {
    return (slots_[probe.slot] & position_mask_) - 1;
  }

  Probe ProbeFor(Key key) const {
    const uint64_t hash = Mix64(key ^ salt_);
    return {(hash >> 32) * slot_count_ >> 32,
            static_cast<uint32_t>(hash) & ~position_mask_};
  }

  void Step(Probe& probe) const {
    if (++probe.slot == slot_count_) probe.slot = 0;
  }

  // Both return false at an empty slot.
  bool SeekTag(Probe& probe) const {
    for (; slots_[probe.slot] != 0; Step(probe)) {
      if ((slots_[probe.slot] & ~position_mask_) == probe.tag) return true;
    }
    return false;
  }
  bool SeekKey(Key key, Probe& probe) const {
    for (; SeekTag(probe); Step(probe)) {
      if (keys_[PositionAt(probe)] == key) return true;
    }
    return false;
  }

  // GCC deletes a call to a function that only prefetches.
  [[gnu::always_inline]] void PrefetchRow(size_t position) const {
    __builtin_prefetch(keys_ + position);
    __builtin_prefetch(ValueAt(position));
    __builtin_prefetch(ValueAt(position) + size_.value_bytes / 2);
    __builtin_prefetch(ValueAt(position) + size_.value_bytes - 1);
  }

  void IndexRange(size_t begin, size_t end) {
    for (size_t at = begin; at < end; ++at) {
      if (at + kProbeBatch < end) {
        __builtin_prefetch(slots_ + ProbeFor(keys_[at + kProbeBatch]).slot);
      }
      Probe probe = ProbeFor(keys_[at]);
      SeekKey(keys_[at], probe);
      slots_[probe.slot] = probe.tag | static_cast<uint32_t>(at + 1);
    }
  }

  const LayerSize size_;
  const Region region_;
  Key* const keys_;
  uint32_t* const slots_;
  uint8_t* const values_;
  const uint32_t position_mask_;
  const uint64_t salt_ = MakeRandomId();  // chosen keys cannot force collisions
  size_t rows_ = 0;
  size_t first_removed_;
  size_t slot_count_ = 0;
};

class MemoryLayerBuilder final : public LayerBuilder {
 public:
  MemoryLayerBuilder(const LayerSize& size, Region region)
      : layer_(std::make_unique<MemoryLayer>(size, std::move(region))) {}

  absl::Status Add(Key key, const uint8_t* value) override {
    return layer_->Append(key, value);
  }

  absl::StatusOr<std::unique_ptr<Layer>> Finish() override {
    layer_->BuildIndex();
    return std::move(layer_);
  }

 private:
  std::unique_ptr<MemoryLayer> layer_;
};

}  // namespace

uint64_t MemoryLayerBytes(const LayerSize& size) {
  return size.keys_max * (sizeof(Key) + size.value_bytes) +
         SlotsFor(size.keys_max) * sizeof(uint32_t);
}

std::unique_ptr<LayerBuilder> TryBuildInMemory(const LayerSize& size) {
  if (size.keys_max > kMemoryKeysMax) return nullptr;
  Region region = AllocateZeros(MemoryLayerBytes(size));
  if (region == nullptr) return nullptr;
  return std::make_unique<MemoryLayerBuilder>(size, std::move(region));
}

}  // namespace paramo::serving
