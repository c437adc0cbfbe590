#include "client/records/byte_rows.h"

#include <algorithm>
#include <chrono>
#include <cstring>
#include <memory>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/core/key_lister.h"
#include "common/base/status.h"
#include "common/codec/byte_floats.h"

namespace paramo::records {
namespace {

constexpr size_t kBatchRows = 8192;         // x 256 floats x 4 B = 8 MiB
constexpr size_t kDeleteBatchRows = 65536;  // x 8 B = 512 KiB
constexpr std::chrono::milliseconds kCancelPoll{30};

// Shared by its caller and by a cancelled request that is still in flight.
struct RowBuffer {
  std::vector<uint64_t> keys;
  std::vector<float> floats;

  std::span<float> row(size_t index) {
    return std::span(floats).subspan(index * kRecordTableDim, kRecordTableDim);
  }
};

Status Cancelled() { return {Code::kCancelled, "the call was cancelled"}; }

template <typename T>
T Await(Future<T> future, const std::shared_ptr<RowBuffer>& buffer,
        const std::function<bool()>& cancelled) {
  while (cancelled != nullptr && !future.wait_for(kCancelPoll)) {
    if (!cancelled()) continue;
    future.then([buffer](const T&) {});
    return Cancelled();
  }
  return future.get();
}

// Calls transfer(buffer, parts) for each batch of the rows of `strings`, with
// the buffer's keys set. Each part is the bytes of one row.
template <typename String, typename Transfer>
Status ForEachBatch(std::span<const String> strings,
                    const std::function<bool()>& cancelled, Transfer transfer) {
  using Part = decltype(String::bytes);
  const auto buffer = std::make_shared<RowBuffer>();
  std::vector<Part> parts;
  const auto flush = [&] {
    buffer->floats.resize(parts.size() * kRecordTableDim);
    return transfer(buffer, parts);
  };
  for (const auto& [key, bytes] : strings) {
    for (size_t at = 0; at < bytes.size(); at += kRowBytes) {
      if (parts.size() == kBatchRows) {
        PARAMO_RETURN_IF_ERROR(flush());
        if (cancelled != nullptr && cancelled()) return Cancelled();
        buffer->keys.clear();
        parts.clear();
      }
      buffer->keys.push_back(key + at / kRowBytes);
      parts.emplace_back(bytes.data() + at,
                         std::min(kRowBytes, bytes.size() - at));
    }
  }
  return parts.empty() ? Status() : flush();
}

}  // namespace

Status ByteRows::Write(std::span<const BytesToWrite> strings,
                       const std::function<void()>& meanwhile) const {
  return ForEachBatch(strings, cancelled_, [&](auto& buffer, auto& parts) {
    for (size_t i = 0; i < parts.size(); ++i) {
      PackBytes(parts[i], buffer->row(i));
    }
    PushPart part(table_, buffer->keys, buffer->floats);
    part.AsAssign();
    auto pushed = cluster_.PushAsync({&part, 1});
    if (meanwhile != nullptr) meanwhile();
    return Await(std::move(pushed), buffer, cancelled_).status();
  });
}

Status ByteRows::WriteIfAbsent(uint64_t key, std::string_view row) const {
  const auto buffer = std::make_shared<RowBuffer>();
  buffer->keys = {key};
  buffer->floats.resize(kRecordTableDim);
  PackBytes(row, buffer->floats);
  PushPart part(table_, buffer->keys, buffer->floats);
  part.AsInitial();
  return Await(cluster_.PushAsync({&part, 1}), buffer, cancelled_).status();
}

Status ByteRows::Read(std::span<const BytesToRead> strings) const {
  return ForEachBatch(strings, cancelled_, [&](auto& buffer, auto& parts) {
    PARAMO_RETURN_IF_ERROR(
        Await(table_.PullAsync(buffer->keys, buffer->floats, {.codec = "f32"}),
              buffer, cancelled_));
    for (size_t i = 0; i < parts.size(); ++i) {
      UnpackBytes(buffer->row(i), parts[i]);
    }
    return Status();
  });
}

Result<std::vector<std::string>> ByteRows::ReadRows(
    std::span<const uint64_t> keys) const {
  std::vector<std::string> rows(keys.size(), std::string(kRowBytes, '\0'));
  std::vector<BytesToRead> reads;
  reads.reserve(keys.size());
  for (size_t i = 0; i < keys.size(); ++i) reads.push_back({keys[i], rows[i]});
  PARAMO_RETURN_IF_ERROR(Read(reads));
  return rows;
}

Status ByteRows::Delete(std::span<const Extent> extents) const {
  const auto buffer = std::make_shared<RowBuffer>();
  const auto flush = [&] {
    PushPart part(table_, buffer->keys, {});
    part.AsDelete();
    return Await(cluster_.PushAsync({&part, 1}), buffer, cancelled_).status();
  };
  for (const Extent& extent : extents) {
    for (uint64_t row = 0; row < RowsFor(extent.size); ++row) {
      if (buffer->keys.size() == kDeleteBatchRows) {
        PARAMO_RETURN_IF_ERROR(flush());
        buffer->keys.clear();
      }
      buffer->keys.push_back(extent.key + row);
    }
  }
  return buffer->keys.empty() ? Status() : flush();
}

Status ByteRows::ListKeys(absl::FunctionRef<void(uint64_t key)> visit) const {
  client::KeyLister lister(cluster_.core(), table_,
                           {.action = "list keys", .cancelled = cancelled_});
  while (!lister.done()) {
    std::vector<uint64_t> keys;
    PARAMO_RETURN_IF_ERROR(lister.Next(keys));
    for (const uint64_t key : keys) visit(key);
  }
  return {};
}

Status ByteRows::Damaged(std::string_view what) const {
  ErrorDetails details;
  details.table = table_.name();
  details.message = absl::StrCat("record store ", table_.name(), ": ",
                                 std::string(what), " is damaged");
  details.hint = "restore the table from a snapshot, or drop it";
  return {Code::kDataLoss, std::move(details)};
}

}  // namespace paramo::records
