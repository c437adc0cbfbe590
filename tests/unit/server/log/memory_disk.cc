#include "tests/unit/server/log/memory_disk.h"

#include <algorithm>
#include <utility>

#include "absl/base/dynamic_annotations.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "server/log/buffer.h"
#include "server/log/segment.h"

namespace paramo {

constexpr size_t kPageBytes = 512;

bool IsMisplaced(absl::Span<const iovec> pieces, size_t offset) {
  size_t bytes = 0;
  bool fits = true;
  for (const iovec& piece : pieces) {
    fits &= reinterpret_cast<uintptr_t>(piece.iov_base) % kLogPageBytes ==
            (offset + bytes) % kLogPageBytes;
    bytes += piece.iov_len;
  }
  return bytes >= 2 * kLogPageBytes && !fits;
}

class MemoryFile final : public LogFile {
 public:
  MemoryFile(MemoryDisk& disk, std::shared_ptr<MemoryDisk::Inode> inode)
      : disk_(disk), inode_(std::move(inode)) {}

  ~MemoryFile() override {
    MutexLock lock(disk_.mu_);
    while (disk_.frees_held_ && inode_.use_count() == 1) {
      disk_.frees_ = true;
      disk_.go_.NotifyAll();
      disk_.go_.Wait(disk_.mu_);
    }
  }

  absl::Status Append(absl::Span<const iovec> pieces) override {
    MutexLock lock(disk_.mu_);
    while (disk_.held_ && !std::exchange(disk_.passes_one_, false)) {
      disk_.waits_ = true;
      disk_.go_.NotifyAll();
      disk_.go_.Wait(disk_.mu_);
    }
    if (IsMisplaced(pieces, appended_)) ++disk_.misplaced_;
    size_t written = end_ - appended_;  // by calls that failed
    for (iovec piece : pieces) {
      const size_t skipped = std::min(written, piece.iov_len);
      written -= skipped;
      piece = {static_cast<char*>(piece.iov_base) + skipped,
               piece.iov_len - skipped};
      const size_t room = inode_->bytes.size() - end_ + disk_.capacity_ -
                          std::min(disk_.capacity_, disk_.Used());
      const size_t part = std::min(room, piece.iov_len);
      const size_t size = std::max(inode_->bytes.size(), end_ + part);
      inode_->bytes.resize(size);
      std::copy_n(static_cast<const char*>(piece.iov_base), part,
                  inode_->bytes.data() + end_);
      end_ += part;
      if (part < piece.iov_len) return DiskFullError("No space left on device");
    }
    appended_ = end_;
    return absl::OkStatus();
  }

  absl::Status Sync() override {
    MutexLock lock(disk_.mu_);
    ++disk_.syncs_;
    disk_.go_.NotifyAll();
    std::string bytes = inode_->bytes;
    while (disk_.syncs_held_) disk_.go_.Wait(disk_.mu_);
    if (disk_.fail_syncs_) return absl::DataLossError("fsync: input/output");
    inode_->synced = std::move(bytes);
    return absl::OkStatus();
  }

  absl::Status Read(uint64_t offset, size_t size, void* out) const override {
    MutexLock lock(disk_.mu_);
    while (disk_.reads_held_) {
      disk_.reads_ = true;
      disk_.go_.NotifyAll();
      disk_.go_.Wait(disk_.mu_);
    }
    if (offset + size > inode_->bytes.size()) {
      return absl::DataLossError("the file is short");
    }
    std::copy_n(inode_->bytes.data() + offset, size, static_cast<char*>(out));
    return absl::OkStatus();
  }

 private:
  MemoryDisk& disk_;
  const std::shared_ptr<MemoryDisk::Inode> inode_;
  size_t appended_ = 0;  // by the calls that succeeded
  size_t end_ = 0;       // the same, plus what a failed call wrote
};

absl::Status MemoryDisk::MakeDirectory(const std::string&) {
  return absl::OkStatus();
}

absl::StatusOr<std::vector<std::string>> MemoryDisk::List(const std::string&) {
  std::vector<std::string> names = Names();
  MutexLock lock(mu_);
  if (shared_ != nullptr) names.push_back(kLogBufferName);
  return names;
}

absl::StatusOr<std::shared_ptr<MemoryDisk::Inode>> MemoryDisk::Find(
    const std::string& name) const {
  const auto found = files_.find(name);
  if (found == files_.end()) return absl::NotFoundError(name);
  return found->second;
}

size_t MemoryDisk::Used() const {
  size_t bytes = 0;
  for (const auto& [name, inode] : files_) bytes += inode->bytes.size();
  return bytes;
}

absl::StatusOr<std::unique_ptr<LogFile>> MemoryDisk::Create(
    const std::string&, const std::string& name) {
  MutexLock lock(mu_);
  auto& inode = files_[name];
  if (inode != nullptr) return absl::AlreadyExistsError(name);
  inode = std::make_shared<Inode>();
  return std::make_unique<MemoryFile>(*this, inode);
}

absl::StatusOr<std::unique_ptr<LogFile>> MemoryDisk::Reuse(
    const std::string& dir, const std::string& name) {
  return Open(dir, name);
}

absl::StatusOr<std::unique_ptr<LogFile>> MemoryDisk::Open(
    const std::string&, const std::string& name) {
  MutexLock lock(mu_);
  auto inode = Find(name);
  if (!inode.ok()) return inode.status();
  return std::make_unique<MemoryFile>(*this, *inode);
}

absl::StatusOr<LogFileBytes> MemoryDisk::Map(const std::string&,
                                             const std::string& name,
                                             uint64_t bytes_max) {
  MutexLock lock(mu_);
  auto inode = Find(name);
  if (!inode.ok()) return inode.status();
  auto copy = std::make_shared<const std::string>((*inode)->bytes);
  LogFileBytes bytes;
  bytes.bytes = {reinterpret_cast<const uint8_t*>(copy->data()),
                 std::min(copy->size(), bytes_max)};
  bytes.owner = copy;
  return bytes;
}

absl::StatusOr<LogMemory> MemoryDisk::MapShared(const std::string&,
                                                const std::string&,
                                                size_t size) {
  MutexLock lock(mu_);
  if (no_shared_)
    return absl::ResourceExhaustedError("No space left on device");
  if (shared_ == nullptr) shared_ = std::make_shared<Shared>(size);
  return LogMemory{{shared_->data(), shared_->size()}, shared_};
}

absl::Status MemoryDisk::Rename(const std::string&, const std::string& from,
                                const std::string& to) {
  MutexLock lock(mu_);
  auto inode = Find(from);
  if (!inode.ok()) return inode.status();
  if (fail_removes_ && absl::StartsWith(to, kSparePrefix)) {
    return absl::PermissionDeniedError(from);
  }
  if (renames_to_fail_ > 0 && SegmentName::Parse(to)) {
    --renames_to_fail_;
    return DiskFullError("No space left on device");
  }
  files_[to] = *inode;
  files_.erase(from);
  go_.NotifyAll();
  return absl::OkStatus();
}

absl::Status MemoryDisk::Remove(const std::string&, const std::string& name) {
  MutexLock lock(mu_);
  if (fail_removes_) return absl::PermissionDeniedError(name);
  return files_.erase(name) > 0 ? absl::OkStatus() : absl::NotFoundError(name);
}

absl::Status MemoryDisk::SyncDirectory(const std::string&) {
  MutexLock lock(mu_);
  synced_files_ = files_;
  return absl::OkStatus();
}

std::map<std::string, std::string> MemoryDisk::AfterPowerLoss(
    BitGen& gen) const {
  MutexLock lock(mu_);
  std::map<std::string, std::string> left;
  for (const auto& [name, inode] : gen.Below(2) == 0 ? synced_files_ : files_) {
    std::string bytes = inode->bytes;
    const size_t kept = inode->synced.size();
    bytes.resize(kept + gen.Below(bytes.size() - kept + 1));
    for (size_t page = 0; page < kept; page += kPageBytes) {
      if (gen.Below(2) == 0) continue;
      const size_t size = std::min(kPageBytes, kept - page);
      bytes.replace(page, size, inode->synced, page, size);
    }
    for (size_t page = kept; page < bytes.size();) {
      const size_t end =
          std::min(bytes.size(), (page / kPageBytes + 1) * kPageBytes);
      const uint64_t fate = gen.Below(4);  // half of the pages are there
      for (size_t i = page; i < end && fate < 2; ++i) {
        bytes[i] = fate == 0 ? '\0' : static_cast<char>(gen.Next());
      }
      page = end;
    }
    left[name] = std::move(bytes);
  }
  return left;
}

std::vector<std::string> MemoryDisk::Names() const {
  MutexLock lock(mu_);
  std::vector<std::string> names;
  for (const auto& [name, inode] : files_) names.push_back(name);
  return names;
}

std::string MemoryDisk::Bytes(const std::string& name) const {
  MutexLock lock(mu_);
  return files_.at(name)->bytes;
}

void MemoryDisk::Put(const std::string& name, std::string bytes) {
  MutexLock lock(mu_);
  auto inode = std::make_shared<Inode>();
  inode->synced = bytes;
  inode->bytes = std::move(bytes);
  files_[name] = inode;
  synced_files_ = files_;
}

void MemoryDisk::Erase(const std::string& name) {
  MutexLock lock(mu_);
  files_.erase(name);
  synced_files_ = files_;
}

void MemoryDisk::Flip(const std::string& name, size_t byte, int bit) {
  MutexLock lock(mu_);
  files_.at(name)->bytes.at(byte) ^= static_cast<char>(1 << bit);
}

void MemoryDisk::CopySharedTo(MemoryDisk& other) const {
  MutexLock lock(mu_);
  // The copy stands for a kill, which does not wait for the log's threads.
  ABSL_ANNOTATE_IGNORE_READS_BEGIN();
  auto copy = shared_ ? std::make_shared<Shared>(*shared_) : nullptr;
  ABSL_ANNOTATE_IGNORE_READS_END();
  MutexLock other_lock(other.mu_);
  other.shared_ = std::move(copy);
}

void MemoryDisk::EraseShared() {
  MutexLock lock(mu_);
  shared_ = nullptr;
}

void MemoryDisk::RefuseShared(bool refuse) {
  MutexLock lock(mu_);
  no_shared_ = refuse;
}

void MemoryDisk::set_capacity(size_t bytes) {
  MutexLock lock(mu_);
  capacity_ = bytes;
}

void MemoryDisk::FailSegmentRenames(int count) {
  MutexLock lock(mu_);
  renames_to_fail_ = count;
}

void MemoryDisk::FailSyncs() {
  MutexLock lock(mu_);
  fail_syncs_ = true;
}

void MemoryDisk::FailRemoves(bool fail) {
  MutexLock lock(mu_);
  fail_removes_ = fail;
}

void MemoryDisk::Hold() {
  MutexLock lock(mu_);
  held_ = true;
}

void MemoryDisk::WaitForHeld() {
  MutexLock lock(mu_);
  while (!waits_) go_.Wait(mu_);
}

void MemoryDisk::HoldNext() {
  MutexLock lock(mu_);
  passes_one_ = true;
  waits_ = false;
  go_.NotifyAll();
  while (!waits_) go_.Wait(mu_);
}

void MemoryDisk::HoldSyncs() {
  MutexLock lock(mu_);
  syncs_held_ = true;
}

void MemoryDisk::HoldReads() {
  MutexLock lock(mu_);
  reads_held_ = true;
}

void MemoryDisk::WaitForRead() {
  MutexLock lock(mu_);
  while (!reads_) go_.Wait(mu_);
}

void MemoryDisk::WaitForName(const std::string& name) {
  MutexLock lock(mu_);
  while (files_.count(name) == 0) go_.Wait(mu_);
}

void MemoryDisk::HoldFrees() {
  MutexLock lock(mu_);
  frees_held_ = true;
}

void MemoryDisk::WaitForFree() {
  MutexLock lock(mu_);
  while (!frees_) go_.Wait(mu_);
}

void MemoryDisk::Go() {
  MutexLock lock(mu_);
  held_ = syncs_held_ = reads_held_ = frees_held_ = false;
  waits_ = reads_ = frees_ = false;
  go_.NotifyAll();
}

void MemoryDisk::WaitForSync(size_t tried) {
  MutexLock lock(mu_);
  while (syncs_ < tried) go_.Wait(mu_);
}

size_t MemoryDisk::misplaced() const {
  MutexLock lock(mu_);
  return misplaced_;
}

size_t MemoryDisk::syncs() const {
  MutexLock lock(mu_);
  return syncs_;
}

}  // namespace paramo
