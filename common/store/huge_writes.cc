#include "common/store/huge_writes_internal.h"

#include <sys/mman.h>

#include <cstdint>
#include <cstring>
#include <string>
#include <utility>

#include <rocksdb/file_system.h>

namespace paramo {
namespace {

constexpr size_t kPageBytes = size_t{2} << 20;
constexpr size_t kMappedBytes = kHugeWriteBytes + kPageBytes;  // to align it
// Less is one request anyway, and not worth a page.
constexpr size_t kCopiedBytesMin = size_t{512} << 10;

class HugeWritesFile final : public rocksdb::FSWritableFileOwnerWrapper {
 public:
  using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;
  ~HugeWritesFile() override {
    if (mapped_ != MAP_FAILED) munmap(mapped_, kMappedBytes);
  }

  // What RocksDB calls for direct writes.
  using FSWritableFileOwnerWrapper::PositionedAppend;
  rocksdb::IOStatus PositionedAppend(const rocksdb::Slice& data,
                                     uint64_t offset,
                                     const rocksdb::IOOptions& options,
                                     rocksdb::IODebugContext* debug) override {
    return FSWritableFileOwnerWrapper::PositionedAppend(InHugePages(data),
                                                        offset, options, debug);
  }

 private:
  // Or as it is: a refusal costs speed, nothing else.
  rocksdb::Slice InHugePages(const rocksdb::Slice& data) {
    if (data.size() < kCopiedBytesMin || data.size() > kHugeWriteBytes)
      return data;
    if (mapped_ == MAP_FAILED) {
      mapped_ = mmap(nullptr, kMappedBytes, PROT_READ | PROT_WRITE,
                     MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
      if (mapped_ == MAP_FAILED) return data;
      (void)madvise(mapped_, kMappedBytes, MADV_HUGEPAGE);
    }
    char* pages = static_cast<char*>(mapped_) +
                  -reinterpret_cast<uintptr_t>(mapped_) % kPageBytes;
    std::memcpy(pages, data.data(), data.size());
    return {pages, data.size()};
  }

  void* mapped_ = MAP_FAILED;
};

class HugeWritesFileSystem final : public rocksdb::FileSystemWrapper {
 public:
  HugeWritesFileSystem() : FileSystemWrapper(FileSystem::Default()) {}
  const char* Name() const override { return "HugeWrites"; }

  rocksdb::IOStatus NewWritableFile(
      const std::string& path, const rocksdb::FileOptions& options,
      std::unique_ptr<rocksdb::FSWritableFile>* file,
      rocksdb::IODebugContext* debug) override {
    auto status = target()->NewWritableFile(path, options, file, debug);
    if (status.ok()) *file = std::make_unique<HugeWritesFile>(std::move(*file));
    return status;
  }
};

}  // namespace

std::unique_ptr<rocksdb::Env> MakeHugeWritesEnv() {
  return rocksdb::NewCompositeEnv(std::make_shared<HugeWritesFileSystem>());
}

}  // namespace paramo
