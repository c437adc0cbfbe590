// Lets a test interleave other work with the operations on a store.
#pragma once

#include <functional>
#include <span>
#include <utility>

#include "common/blob/blob_store.h"

namespace paramo {

// Runs `before` ahead of each operation on the wrapped store.
class HookedStore final : public BlobStore {
 public:
  HookedStore(BlobStore& store, std::function<void()> before)
      : store_(store), before_(std::move(before)) {}

  absl::StatusOr<std::unique_ptr<BlobWriter>> Create(
      const std::string& key) override {
    return Next().Create(key);
  }
  absl::StatusOr<uint64_t> Size(const std::string& key) override {
    return Next().Size(key);
  }
  absl::Status Read(const std::string& key, uint64_t offset,
                    std::span<char> out) override {
    return Next().Read(key, offset, out);
  }
  absl::StatusOr<std::vector<BlobInfo>> ListAll(
      const std::string& folder) override {
    return Next().ListAll(folder);
  }
  absl::Status Delete(const std::string& key) override {
    return Next().Delete(key);
  }
  absl::Status DiscardUncommitted(const std::string& folder) override {
    return Next().DiscardUncommitted(folder);
  }
  const std::string& url() const override { return store_.url(); }

 private:
  BlobStore& Next() {
    before_();
    return store_;
  }

  BlobStore& store_;
  const std::function<void()> before_;
};

}  // namespace paramo
