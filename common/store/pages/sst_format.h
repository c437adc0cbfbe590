// The part of RocksDB's block-based table format, versions 4 and 5, that
// locates a page. See docs/formats/data_dir.md.
//
// The functions accept any bytes. They return nothing for damaged input and for
// other versions alike; the caller then asks RocksDB.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "absl/strings/string_view.h"

namespace paramo::sst {

inline constexpr uint32_t kFormatVersion = 5;  // of new files
inline constexpr size_t kFooterBytes = 53;

// A block and its trailer, in a file of less than 256 GiB.
struct BlockRange {
  uint64_t offset : 38;
  uint64_t bytes : 26;
};

// Locates the index block, given the last kFooterBytes of a file.
std::optional<BlockRange> ParseFooter(absl::string_view footer);

// Verifies the checksum, and returns the block without its trailer.
std::optional<absl::string_view> VerifyBlock(absl::string_view bytes);

// Returns the block of each page of `file`, by page number.
std::optional<std::vector<BlockRange>> ParseIndex(absl::string_view block,
                                                  uint64_t file);

// Finds a page in a data block.
std::optional<absl::string_view> FindPage(absl::string_view block,
                                          uint64_t file, uint32_t page);

}  // namespace paramo::sst
