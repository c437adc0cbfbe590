#include "server/shard/table_follower.h"

#include <array>

#include "common/routing/lineage.h"
#include "google/protobuf/io/coded_stream.h"
#include "paramo/v1/log_record.pb.h"

namespace paramo {

void TableFollower::Share(const ClusterView& view) {
  for (const TableId id : TablesToVisit(view, shared_version_)) {
    const auto table = view.tables.find(id);
    if (table != view.tables.end()) tables_.Share(table->second);
  }
  shared_version_ = view.version;
}

std::vector<std::string> TableFollower::PlanRecords(const ClusterView& view) {
  std::vector<std::string> records;
  bool is_complete = true;
  for (const TableId id : TablesToVisit(view, planned_version_)) {
    if (const TableConfig* config = view.FindTable(id)) {
      const TableShard* table = tables_.Find(id);
      if (table == nullptr || table->config().version != config->version) {
        AppendTableField(v1::CatalogueRecord::kTableFieldNumber, *config,
                         records.emplace_back());
      }
    } else if (view.state == nullptr || IsTableDropped(*view.state, id)) {
      // The shard has the table, or an earlier record is about to create it.
      v1::CatalogueRecord record;
      record.set_dropped(id);
      records.push_back(record.SerializeAsString());
    } else {
      // A later view may drop the table without listing it as changed.
      is_complete = false;
    }
  }
  planned_version_ = is_complete ? view.version : 0;
  return records;
}

std::vector<TableId> TableFollower::TablesToVisit(const ClusterView& view,
                                                  uint64_t since) {
  std::vector<TableId> ids;
  if (since != 0 && since == view.previous_version) {
    ids = view.changed_tables;
  } else {
    for (const auto& [id, config] : view.tables) ids.push_back(id);
    for (const auto& [id, table] : tables_) {
      if (!view.tables.contains(id)) ids.push_back(id);
    }
  }
  visits_ += ids.size();
  return ids;
}

void AppendTableField(int field, const TableConfig& config,
                      std::string& message) {
  constexpr uint32_t kLengthDelimited = 2;  // the wire type, in three bits
  constexpr size_t kVarintBytesMax = 5;
  using google::protobuf::io::CodedOutputStream;
  std::array<uint8_t, 2 * kVarintBytesMax> head = {};
  uint8_t* end = CodedOutputStream::WriteTagToArray(
      static_cast<uint32_t>(field) << 3 | kLengthDelimited, head.data());
  end = CodedOutputStream::WriteVarint32ToArray(
      static_cast<uint32_t>(config.encoded.size()), end);
  message.append(head.data(), end);
  message += config.encoded;
}

}  // namespace paramo
