// The `paramo snapshot` commands that need no cluster.
#include "client/cli/snapshot/support.h"
#include "common/tensor_file/tensor_writer.h"

namespace paramo::cli {
namespace {

struct StoredSnapshotFlags {
  explicit StoredSnapshotFlags(Config& config) {
    config.Positional("name", name, "the snapshot");
    AddStoreFlag(config, "from", url);
    AddOutput(config, format.output);
  }

  std::string name;
  std::string url;
  ClusterFlags format;
};

}  // namespace

int RunSnapshotList(const Args& args) {
  ClusterFlags format;
  std::string url;
  Config config("paramo snapshot list", "lists snapshots, oldest first");
  AddStoreFlag(config, "from", url);
  AddOutput(config, format.output);
  config.Example("paramo snapshot list --from s3://models/ads");
  if (auto status = config.ParseMain(args)) return *status;
  const auto infos = ListSnapshots(url);
  if (!infos.ok()) return Fail(infos.status());
  Records records({"name", "created", "tables", "jobs", "rows", "bytes",
                   "new_bytes", "parent", "cluster", "coordinator", "pinned",
                   "error"});
  for (const SnapshotInfo& info : *infos) {
    records.Add({info.name, TimeCell(info.created_unix_ms), info.tables.size(),
                 info.jobs.size(), info.rows, BytesCell(info.bytes),
                 BytesCell(info.new_bytes), info.parent, info.cluster,
                 info.coordinator, info.pinned, info.error});
  }
  return ShowRecords(format, records);
}

int RunSnapshotDescribe(const Args& args) {
  Config config("paramo snapshot describe",
                "shows a snapshot's tables and jobs");
  StoredSnapshotFlags flags(config);
  config.Example("paramo snapshot describe monday --from /mnt/paramo");
  if (auto status = config.ParseMain(args)) return *status;
  return ShowSnapshot(flags.format, "snapshot",
                      DescribeSnapshot(flags.name, flags.url));
}

int RunSnapshotVerify(const Args& args) {
  Config config("paramo snapshot verify", "checks every file of a snapshot");
  StoredSnapshotFlags flags(config);
  config.Example("paramo snapshot verify monday --from /mnt/paramo");
  if (auto status = config.ParseMain(args)) return *status;
  return WithProgress([&](const ProgressCallback& progress) {
    return ShowSnapshot(flags.format, "verified",
                        VerifySnapshot(flags.name, flags.url, progress));
  });
}

int RunSnapshotDelete(const Args& args) {
  Config config("paramo snapshot delete",
                "deletes a snapshot; the others remain complete");
  StoredSnapshotFlags flags(config);
  bool yes = false;
  config.Switch("yes", yes, "confirm the deletion").FlagOnly();
  config.Check([&] {
    return yes ? absl::OkStatus()
               : absl::InvalidArgumentError(
                     "this deletes the snapshot permanently; add --yes");
  });
  config.Example("paramo snapshot delete monday --from /mnt/paramo --yes");
  if (auto status = config.ParseMain(args)) return *status;
  const auto freed = DeleteSnapshot(flags.name, flags.url);
  if (!freed.ok()) return Fail(freed.status());
  return ShowDone(
      flags.format,
      absl::StrCat("deleted ", flags.name, " and freed ", HumanBytes(*freed)),
      {{"name", flags.name}, {"freed_bytes", *freed}});
}

int RunSnapshotCopy(const Args& args) {
  Config config("paramo snapshot copy",
                "copies a snapshot to another store, or repairs a copy");
  StoredSnapshotFlags flags(config);
  CopySnapshotOptions options;
  AddStoreFlag(config, "to", options.to);
  config.Text("as", options.new_name, "the name of the copy")
      .Unit("NAME")
      .FlagOnly();
  config.Example(
      "paramo snapshot copy monday --from /mnt/paramo --to s3://archive/ads");
  if (auto status = config.ParseMain(args)) return *status;
  if (options.new_name.empty()) options.new_name = flags.name;
  return WithProgress([&](const ProgressCallback& progress) {
    options.progress = progress;
    const auto written = CopySnapshot(flags.name, flags.url, options);
    if (!written.ok()) return Fail(written.status());
    return ShowDone(flags.format,
                    absl::StrCat("copied ", flags.name, ": ",
                                 HumanBytes(*written), " written"),
                    {{"name", options.new_name}, {"bytes_written", *written}});
  });
}

int RunSnapshotPin(const Args& args) {
  Config config("paramo snapshot pin",
                "protects a snapshot from retention and deletion");
  StoredSnapshotFlags flags(config);
  config.Example("paramo snapshot pin monday --from /mnt/paramo");
  if (auto status = config.ParseMain(args)) return *status;
  const Status status = PinSnapshot(flags.name, flags.url);
  if (!status.ok()) return Fail(status);
  return ShowDone(flags.format, "pinned " + flags.name,
                  {{"name", flags.name}, {"pinned", true}});
}

int RunSnapshotUnpin(const Args& args) {
  Config config("paramo snapshot unpin", "lets a snapshot be deleted again");
  StoredSnapshotFlags flags(config);
  config.Example("paramo snapshot unpin monday --from /mnt/paramo");
  if (auto status = config.ParseMain(args)) return *status;
  const Status status = UnpinSnapshot(flags.name, flags.url);
  if (!status.ok()) return Fail(status);
  return ShowDone(flags.format, "unpinned " + flags.name,
                  {{"name", flags.name}, {"pinned", false}});
}

int RunSnapshotExport(const Args& args) {
  Config config("paramo snapshot export",
                "writes a table or its changes to a file");
  StoredSnapshotFlags flags(config);
  ExportOptions options;
  config.Positional("table", options.table, "a table of the snapshot");
  config.Positional("file", options.file,
                    "the .safetensors or .npz file to write");
  config
      .Text("since", options.since,
            "export only the changes since this snapshot")
      .Unit("NAME")
      .FlagOnly();
  config.Check([&] { return CheckTensorFileName(options.file); });
  config.Example(
      "paramo snapshot export tuesday ads delta.npz --since monday --from DIR");
  if (auto status = config.ParseMain(args)) return *status;
  return WithProgress([&](const ProgressCallback& progress) {
    options.progress = progress;
    const auto done = ExportSnapshot(flags.name, flags.url, options);
    if (!done.ok()) return Fail(done.status());
    PrintWarnings(done->warnings);
    return ShowDone(
        flags.format,
        absl::StrCat("wrote ", options.file, ": ", Thousands(done->rows),
                     " rows, ", Thousands(done->deleted), " deleted keys"),
        {{"table", options.table},
         {"file", options.file},
         {"rows", done->rows},
         {"deleted", done->deleted}});
  });
}

}  // namespace paramo::cli
