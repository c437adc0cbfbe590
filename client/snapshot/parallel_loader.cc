#include "client/snapshot/parallel_loader.h"

#include "client/snapshot/row_loader.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/status.h"
#include "paramo/v1/load_plan.pb.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::client {
namespace {

uint64_t PayloadBytes(const Chunk& chunk) {
  return chunk.records * chunk.record_bytes;
}

}  // namespace

ParallelLoader::ParallelLoader(Cluster& cluster, BlobStore& store,
                               const v1::Manifest& manifest,
                               const v1::LoadPlan& plan,
                               const std::vector<Table>& tables,
                               const std::vector<ErasedKeySet>& erased,
                               const RestoreOptions& options, absl::Time now)
    : cluster_(cluster),
      store_(store),
      manifest_(manifest),
      plan_(plan),
      tables_(tables),
      erased_(erased),
      rounds_(ListLoadRounds(manifest, plan, options.load.part)),
      now_seconds_(static_cast<uint32_t>(absl::ToUnixSeconds(now))),
      pool_(options.load.threads, options.progress) {}

void ParallelLoader::Skip(size_t rounds) {
  for (size_t i = 0; i < rounds && i < rounds_.size(); ++i) rounds_[i].clear();
}

absl::Status ParallelLoader::Verify() {
  std::vector<const Chunk*> chunks;
  for (const LoadRound& round : rounds_) {
    for (const TableChunk& one : round) chunks.push_back(&one.chunk);
  }
  const auto check = [&](size_t i) {
    PARAMO_RETURN_IF_ERROR(CheckChunkSize(store_, *chunks[i]));
    return pool_.Advance(PayloadBytes(*chunks[i]));
  };
  return pool_.Run({.phase = "verifying", .total = BytesBefore(rounds_.size())},
                   chunks.size(), check);
}

absl::Status ParallelLoader::Load(size_t round,
                                  const std::shared_ptr<Session>& session) {
  const auto load = [&](size_t i) {
    const TableChunk& one = rounds_[round][i];
    return Annotate(
        LoadChunk(one, session),
        "restoring table " + manifest_.tables(one.table).spec().name());
  };
  return pool_.Run({.phase = "loading",
                    .done = BytesBefore(round),
                    .total = BytesBefore(rounds_.size())},
                   rounds_.at(round).size(), load);
}

absl::Status ParallelLoader::LoadChunk(
    const TableChunk& one, const std::shared_ptr<Session>& session) {
  RowLoader loader(cluster_, tables_[one.table],
                   {.age_seconds = plan_.tables(one.table).age_seconds(),
                    .now_seconds = now_seconds_,
                    .batches = 2,
                    .session = session});
  const size_t record_bytes = one.chunk.record_bytes;
  const auto send_block = [&](absl::string_view block) {
    for (size_t at = 0; at < block.size(); at += record_bytes) {
      const char* record = &block[at];
      if (record_bytes == kDeletionRecordBytes) {
        PARAMO_RETURN_IF_ERROR(loader.AddDeletion(record));
      } else if (!erased_[one.table].Contains(RecordHeader::Of(record).key)) {
        PARAMO_RETURN_IF_ERROR(loader.AddRow(record));
      }
    }
    return pool_.Advance(block.size());
  };
  PARAMO_RETURN_IF_ERROR(ReadChunk(store_, one.chunk, send_block));
  return loader.Flush();
}

uint64_t ParallelLoader::BytesBefore(size_t round) const {
  uint64_t bytes = 0;
  for (size_t i = 0; i < round; ++i) {
    for (const TableChunk& one : rounds_[i]) bytes += PayloadBytes(one.chunk);
  }
  return bytes;
}

}  // namespace paramo::client
