// An open file of pages, and the place of each page in it.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "common/base/descriptor.h"
#include "common/store/pages/sst_format.h"

namespace paramo {

// It takes 8 bytes per page. Threads: any, but Open one at a time.
class PageMap {
 public:
  // Returns null if the file cannot be opened now, and an empty map if its
  // index cannot be read. `direct` is the likely argument of Open.
  static std::unique_ptr<PageMap> TryOpen(const std::string& path,
                                          uint64_t file, bool direct);

  // Returns a descriptor with or without O_DIRECT, which is valid as long as
  // the map; -1 if the file cannot be opened now.
  int Open(bool direct);

  std::optional<sst::BlockRange> Find(uint32_t page) const {
    return page < blocks_.size() ? std::optional(blocks_[page]) : std::nullopt;
  }
  [[gnu::always_inline]] void Prefetch(uint32_t page) const {
    if (page < blocks_.size()) __builtin_prefetch(&blocks_[page]);
  }

 private:
  void Keep(Descriptor file, bool direct);

  std::string path_;
  Descriptor cached_;
  Descriptor direct_;
  std::vector<sst::BlockRange> blocks_;
};

}  // namespace paramo
