// Small parts of Fashion-MNIST.
#pragma once

#include <gtest/gtest.h>
#include <zlib.h>

#include <cstdint>
#include <set>
#include <string>

#include "absl/strings/str_cat.h"
#include "tests/kit/files.h"

namespace paramo::test {

// Copies the first `count` examples of `part` ("train" or "t10k") to `dir`,
// leaving out some classes. The copy is not compressed, because inflating costs
// a worker more than training does.
inline void CopyFashion(const TempDir& dir, const std::string& part,
                        uint32_t count, const std::set<char>& left_out = {}) {
  struct File {
    std::string name;
    size_t header_bytes;
    size_t item_bytes;
    gzFile source = nullptr;
    std::string copy = "";

    void Read(size_t bytes) {
      copy.resize(copy.size() + bytes);
      ASSERT_EQ(gzfread(&copy[copy.size() - bytes], bytes, 1, source), 1u)
          << name;
    }
  };
  File files[] = {{part + "-images-idx3-ubyte", 16, 784},
                  {part + "-labels-idx1-ubyte", 8, 1}};
  const std::string& labels = files[1].copy;
  for (File& file : files) {
    const std::string path =
        absl::StrCat("/usr/share/datasets/fashion-mnist/", file.name, ".gz");
    file.source = gzopen(path.c_str(), "rb");
    file.Read(file.header_bytes);
  }
  for (uint32_t kept = 0; kept < count && !testing::Test::HasFatalFailure();) {
    for (File& file : files) file.Read(file.item_bytes);
    if (!left_out.contains(labels.back())) {
      ++kept;
      continue;
    }
    for (File& file : files) {
      file.copy.resize(file.copy.size() - file.item_bytes);
    }
  }
  for (File& file : files) {
    gzclose(file.source);
    // Bytes 4 to 7 hold the number of items, big-endian.
    for (int i = 0; i < 4; ++i) {
      file.copy[7 - i] = static_cast<char>(count >> 8 * i);
    }
    dir.Write(file.name, file.copy);
  }
}

}  // namespace paramo::test
