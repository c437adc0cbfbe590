// A slot of a Mailbox is one frame (docs/formats/records.md).
#include <algorithm>
#include <array>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/records/named_table.h"
#include "common/base/status.h"
#include "paramo/records.h"

namespace paramo {
namespace records {
namespace {

constexpr int kSlotRowBits = 21;
static_assert(RowsFor(kMailboxBytesMax) + 1 < uint64_t{1} << kSlotRowBits);
static_assert(kMailboxSlots == uint64_t{1} << (64 - kSlotRowBits));

Result<uint64_t> KeyOfSlot(uint64_t slot) {
  if (slot < kMailboxSlots) return slot << kSlotRowBits;
  return Status(
      Code::kInvalidArgument,
      absl::StrCat("mailbox slot ", slot, " is not below ", kMailboxSlots));
}

uint64_t FrameRows(uint64_t size) {
  return RowsFor(size + kRowBytes - kFrameStartBytes);
}

// Deletes the rows of the stored frame after the first `kept`.
Status TrimFrame(const ByteRows& rows, uint64_t key, uint64_t kept) {
  PARAMO_ASSIGN_OR_RETURN(const auto first, rows.ReadRows({&key, 1}));
  const std::optional<FrameStart> frame = DecodeFrameStart(first[0]);
  if (!frame.has_value()) return {};
  const uint64_t stored = FrameRows(std::min(frame->size, kMailboxBytesMax));
  if (stored <= kept) return {};
  const Extent surplus = {key + kept, (stored - kept) * kRowBytes};
  return rows.Delete({&surplus, 1});
}

Status WriteFrame(const ByteRows& rows, uint64_t key,
                  std::string_view message) {
  PARAMO_RETURN_IF_ERROR(TrimFrame(rows, key, FrameRows(message.size())));
  const std::string first = EncodeFrameStart(message);
  message.remove_prefix(std::min(message.size(), kFrameStartBytes));
  return rows.Write(
      std::array<BytesToWrite, 2>{{{key, first}, {key + 1, message}}});
}

Status ReadFrames(const ByteRows& rows, const std::vector<uint64_t>& keys,
                  std::map<uint64_t, std::string>& messages) {
  PARAMO_ASSIGN_OR_RETURN(const auto firsts, rows.ReadRows(keys));
  std::map<uint64_t, std::string> read;
  std::map<uint64_t, uint64_t> checksums;
  std::vector<BytesToRead> rests;
  for (size_t i = 0; i < keys.size(); ++i) {
    const std::optional<FrameStart> frame = DecodeFrameStart(firsts[i]);
    if (!frame.has_value() || frame->size > kMailboxBytesMax) continue;
    const uint64_t slot = keys[i] >> kSlotRowBits;
    const auto [message, added] = read.emplace(slot, frame->start);
    if (!added) continue;
    message->second.resize(frame->size);
    checksums[slot] = frame->checksum;
    rests.push_back(
        {keys[i] + 1, std::span(message->second).subspan(frame->start.size())});
  }
  PARAMO_RETURN_IF_ERROR(rows.Read(rests));
  std::erase_if(read, [&](const auto& message) {
    return Checksum(message.second) != checksums[message.first];
  });
  messages = std::move(read);
  return {};
}

}  // namespace
}  // namespace records

inline namespace sdk {

Mailbox::Mailbox(Cluster& cluster, std::string table, RecordOptions options,
                 Durability durability)
    : table_(std::make_shared<records::NamedTable>(
          cluster, std::move(table), records::NamedTable::Kind::kMailbox,
          durability, std::move(options.cancelled))) {}

Status Mailbox::Write(uint64_t slot, std::string_view message) const {
  PARAMO_ASSIGN_OR_RETURN(const uint64_t key, records::KeyOfSlot(slot));
  if (message.size() > kMailboxBytesMax) {
    return {Code::kInvalidArgument,
            absl::StrCat("the message has ", message.size(),
                         " bytes; the limit is ", kMailboxBytesMax)};
  }
  const auto write = [&](const records::ByteRows& rows) {
    return records::WriteFrame(rows, key, message);
  };
  return table_->Use(records::NamedTable::IfMissing::kCreate, write).status();
}

Result<std::map<uint64_t, std::string>> Mailbox::Read(
    const std::vector<uint64_t>& slots) const {
  std::vector<uint64_t> keys(slots.size());
  for (size_t i = 0; i < slots.size(); ++i) {
    PARAMO_ASSIGN_OR_RETURN(keys[i], records::KeyOfSlot(slots[i]));
  }
  std::map<uint64_t, std::string> messages;
  const auto read = [&](const records::ByteRows& rows) {
    return records::ReadFrames(rows, keys, messages);
  };
  PARAMO_RETURN_IF_ERROR(
      table_->Use(records::NamedTable::IfMissing::kSkip, read).status());
  return messages;
}

Status Mailbox::Delete(uint64_t slot) const {
  PARAMO_ASSIGN_OR_RETURN(const uint64_t key, records::KeyOfSlot(slot));
  const auto erase = [&](const records::ByteRows& rows) {
    return records::TrimFrame(rows, key, /*kept=*/0);
  };
  return table_->Use(records::NamedTable::IfMissing::kSkip, erase).status();
}

}  // namespace sdk
}  // namespace paramo
