#include "server/log/new_segment.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo {
namespace {

uint32_t SumRecords(absl::string_view records) {
  uint32_t sum = 0;
  for (size_t at = 0; at < records.size();) {
    RecordHeader header;
    std::memcpy(&header, records.data() + at, sizeof(header));
    sum = SumRecord(sum, header);
    at += LoggedBytes(header);
  }
  return sum;
}

}  // namespace

absl::StatusOr<WritableSegment> CreateSegment(const LogOptions& options,
                                              LogDisk& disk,
                                              const NewSegment& segment) {
  const auto& [name, has_buffer, records, spare] = segment;
  SegmentHeader header;
  header.cluster_id = options.cluster_id;
  header.server_id = options.server_id;
  header.incarnation = options.incarnation;
  header.number = name.number;
  header.first_position = name.first_position;
  header.has_buffer = has_buffer ? 1 : 0;
  std::copy(options.boot_id.begin(), options.boot_id.end(), header.boot_id);
  header.run = options.run;
  Seal(header);
  BatchHeader batch;
  batch.position = name.first_position + sizeof(header);
  batch.durable = name.first_position;
  batch.bytes = static_cast<uint32_t>(records.size());
  batch.segment_crc = header.crc32c;
  batch.records_crc = SumRecords(records);
  Seal(batch);

  const std::string unfinished = absl::StrCat(name.Format(), kUnfinishedSuffix);
  if (spare) {
    PARAMO_RETURN_IF_ERROR(
        disk.Rename(options.path, SpareName(*spare), unfinished));
  }
  PARAMO_ASSIGN_OR_RETURN(auto created,
                          spare ? disk.Reuse(options.path, unfinished)
                                : disk.Create(options.path, unfinished));
  const iovec bytes[] = {{&header, sizeof(header)},
                         {&batch, sizeof(batch)},
                         {const_cast<char*>(records.data()), records.size()}};
  PARAMO_RETURN_IF_ERROR(
      created->Append({bytes, records.empty() ? size_t{1} : size_t{3}}));
  PARAMO_RETURN_IF_ERROR(created->Sync());
  PARAMO_RETURN_IF_ERROR(disk.Rename(options.path, unfinished, name.Format()));
  PARAMO_RETURN_IF_ERROR(disk.SyncDirectory(options.path));
  return WritableSegment{name.number, name.first_position, header.crc32c,
                         std::move(created)};
}

}  // namespace paramo
