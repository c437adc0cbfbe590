// Key -> row number: an open-addressing hash table that holds no keys. A slot
// is one byte of the key's hash and a row number; the key itself is compared
// in the row's header, which the caller is about to touch anyway. 6.1 to 8
// bytes per row (a group is 64 bytes for at most 10.5 rows on average).
#pragma once

#if defined(__x86_64__)
#include <emmintrin.h>
#else
#include <arm_neon.h>
#endif

#include <cstddef>
#include <cstdint>
#include <vector>

#include "absl/container/inlined_vector.h"
#include "absl/types/span.h"
#include "common/base/ids.h"
#include "common/base/random.h"
#include "server/table/block.h"
#include "server/table/memory/row_arena.h"

namespace paramo {

// It grows part by part, so that no Insert holds the strand for long: there is
// one part for each kPartRows rows, and the next one takes half of an older
// one's (linear hashing: Litwin 1980).
//
// A search ends at the first group with an empty slot, so a slot that becomes
// free in a full group, which searches went past, is marked instead of emptied.
// Threads: one at a time.
//
// Many keys are looked up through a RowFinder, which overlaps their misses.
class RowIndex {
 public:
  RowIndex();

  // Salted differently from the routing hash: the keys of one shard agree in
  // that hash's top bits, and would crowd into a few groups here.
  static uint64_t HashOf(Key key) { return Mix64(key ^ 0x1d8af0a5c6a3b94full); }

  // The cache line where a search for `hash` begins.
  const void* HomeOf(uint64_t hash) const {
    const Part& part = parts_[PartOf(hash)];
    return part.groups() + part.HomeOf(hash);
  }
  [[gnu::always_inline]] void Prefetch(uint64_t hash) const {
    __builtin_prefetch(HomeOf(hash));
  }
  // Candidate for the nine searches in ten that end at `home` with a row.
  // Returns kNoRow for the others, and prefetches the next group if they may
  // continue there. Does not branch on what it reads.
  [[gnu::always_inline]] static uint32_t CandidateAtHome(const void* home,
                                                         uint64_t hash) {
    const auto* group = static_cast<const Group*>(home);
    const uint32_t match = Match(*group, TagOf(hash));
    const uint32_t ends = match | Match(*group, kEmpty);
    __builtin_prefetch(group + static_cast<int>(ends == 0));
    static_assert(kNoRow == ~uint32_t{0});
    return group->rows[__builtin_ctz(match | 1U << (kSlots - 1))] |
           -static_cast<uint32_t>(match == 0);
  }
  [[gnu::always_inline]] void PrefetchLayout() const {
    __builtin_prefetch(parts_.data());
  }

  // The row that `hash` most likely names (a wrong one in about 4 % of cases,
  // by an equal tag), or kNoRow: then no key of this hash is here.
  uint32_t Candidate(uint64_t hash) const;

  // The row of `key`, whose keys lie in `arena`, or kNoRow.
  uint32_t Find(Key key, uint64_t hash, const RowArena& arena) const;

  // Adds row `row` of hash `hash`; its key must be missing. `arena` has the
  // keys of the others. Cost: the rows of up to two parts are placed anew, so
  // below 1 ms; amortised over a growth of 30 %, or over as many marks.
  void Insert(uint64_t hash, uint32_t row, const RowArena& arena);

  // Forgets row `row` of hash `hash`, which must be there.
  void Erase(uint64_t hash, uint32_t row);

  // Looks at the next part, and places its rows anew if it is half empty.
  void ShrinkNextPart(const RowArena& arena);

  size_t bytes() const;
  // The calls of Find so far, and the keys that a RowFinder has searched for.
  uint64_t probes() const { return probes_; }
  void CountProbes(size_t count) const { probes_ += count; }

 private:
  // One cache line: a lookup that ends here costs one miss.
  static constexpr uint32_t kSlots = 12;
  struct Group {
    uint8_t tags[16];  // kEmpty, kGone or of a row; the last four stay kEmpty
    uint32_t rows[kSlots];
  };
  static_assert(sizeof(Group) == 64);

  static constexpr uint8_t kEmpty = 0;
  static constexpr uint8_t kGone = 1;

  // Parts have up to twice as many before they are split.
  static constexpr size_t kPartRows = 8192;

  struct Part {
    Block block;
    uint32_t group_count = 0;
    uint32_t used = 0;  // slots that are not empty; 7/8 of all at most

    Group* groups() const { return reinterpret_cast<Group*>(block.get()); }
    // The top bits choose the group (Lemire's multiply-shift, so the count need
    // not be a power of two).
    size_t HomeOf(uint64_t hash) const {
      return static_cast<size_t>(
          (static_cast<unsigned __int128>(hash) * group_count) >> 64);
    }
    size_t Next(size_t group) const {
      return group + 1 == group_count ? 0 : group + 1;
    }
    bool full() const { return used >= size_t{group_count} * kSlots * 7 / 8; }
    void Place(uint64_t hash, uint32_t row);
  };

  struct Entry {
    uint64_t hash;
    uint32_t row;
  };

  // The low byte is the tag, the bits above it choose the part.
  static uint8_t TagOf(uint64_t hash) {
    const uint8_t tag = static_cast<uint8_t>(hash);
    return tag <= kGone ? tag + 2 : tag;
  }
  size_t PartOf(uint64_t hash) const {
    const size_t part = (hash >> 8) & part_mask_;
    return part < parts_.size() ? part : part & (part_mask_ >> 1);
  }

  // Bit i is set when tags[i] == tag, for the 12 slots.
  static uint32_t Match(const Group& group, uint8_t tag);

  void AddPart(const RowArena& arena);
  static std::vector<Entry> Entries(const Part& part, const RowArena& arena);
  static Part MakePart(absl::Span<const Entry> entries);

  absl::InlinedVector<Part, 1> parts_;  // saves a small table a cache miss
  size_t part_mask_ = 0;  // of the smallest power of two >= parts_.size()
  size_t rows_ = 0;
  mutable uint64_t probes_ = 0;
  size_t next_to_shrink_ = 0;
};

inline uint32_t RowIndex::Match(const Group& group, uint8_t tag) {
#if defined(__x86_64__)
  const __m128i tags =
      _mm_load_si128(reinterpret_cast<const __m128i*>(group.tags));
  const __m128i equal =
      _mm_cmpeq_epi8(tags, _mm_set1_epi8(static_cast<char>(tag)));
  return static_cast<uint32_t>(_mm_movemask_epi8(equal)) & ((1u << kSlots) - 1);
#else
  // NEON has no movemask. Each match keeps its slot's bit, and the sum of each
  // half is one byte of the result.
  static_assert(kSlots == 12);
  constexpr uint8x16_t kBits = {1, 2, 4, 8, 16, 32, 64, 128, 1, 2, 4, 8};
  const uint8x16_t bits =
      vandq_u8(vceqq_u8(vld1q_u8(group.tags), vdupq_n_u8(tag)), kBits);
  return vaddv_u8(vget_low_u8(bits)) | vaddv_u8(vget_high_u8(bits)) << 8;
#endif
}

inline uint32_t RowIndex::Candidate(uint64_t hash) const {
  const uint8_t tag = TagOf(hash);
  const Part& part = parts_[PartOf(hash)];
  for (size_t at = part.HomeOf(hash);; at = part.Next(at)) {
    const Group& group = part.groups()[at];
    if (const uint32_t match = Match(group, tag)) {
      return group.rows[__builtin_ctz(match)];
    }
    if (Match(group, kEmpty) != 0) return kNoRow;
  }
}

}  // namespace paramo
