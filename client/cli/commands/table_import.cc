// `paramo table import TABLE FILE...`: assigns the rows of tensor files.
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/commands.h"
#include "client/cli/commands/import_bounds.h"
#include "client/cli/commands/import_origin.h"
#include "client/cli/commands/import_source.h"
#include "client/cli/commands/table_rows.h"
#include "client/cli/commands/table_spec.h"
#include "client/import/importer.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/config/paths.h"
#include "common/routing/storage_formats.h"

namespace paramo::cli {
namespace {

using client::SparseDim;

struct Imported {
  size_t parts = 0;
  uint64_t rows = 0;
  uint64_t deleted = 0;
  bool created = false;
};

// Rows with keys, and the rows of several parts, need a sparse table.
bool MayBeDense(const ImportSource& source) {
  return !source.keys && source.parts.size() == 1;
}

std::vector<uint64_t> DenseShape(const ArrayHeader& values) {
  return values.shape.empty() ? std::vector<uint64_t>{1} : values.shape;
}

absl::Status CheckRange(const std::string& storage,
                        const ImportSource& source) {
  PARAMO_ASSIGN_OR_RETURN(const StorageFormat format,
                          FindStorageFormat(storage));
  if (source.magnitude_max <= format.value_max) return absl::OkStatus();
  const std::string array =
      source.parts.size() == 1 ? source.parts[0].values.ToString() : "a part";
  return absl::InvalidArgumentError(absl::StrCat(
      array, " has a value of magnitude ", source.magnitude_max,
      ", but the range of storage ", storage, " ends at ", format.value_max));
}

absl::Status CreateFor(Cluster& cluster, const std::string& name,
                       const std::string& storage, const ImportSource& source) {
  PARAMO_RETURN_IF_ERROR(CheckRange(storage, source));
  const ArrayHeader& values = source.parts.front().values;
  TableSpec spec;
  spec.name = name;
  spec.storage = storage;
  if (MayBeDense(source) &&
      (values.shape.size() != 2 || values.name == "value")) {
    spec.shape = DenseShape(values);
    return FromClient(cluster.CreateTensor(spec).status());
  }
  spec.dim = SparseDim(values);
  if (spec.dim == 0) {
    return absl::InvalidArgumentError(absl::StrCat(
        values.ToString(),
        " must have the shape [rows, dim] with a dim of 1 to ", kDimMax));
  }
  return FromClient(cluster.CreateTable(spec).status());
}

absl::Status CheckFits(const TableSpec& spec, const ImportSource& source) {
  const bool sparse = spec.shape.empty();
  const ArrayHeader& values = source.parts.front().values;
  if (sparse ? SparseDim(values) == spec.dim
             : DenseShape(values) == spec.shape && MayBeDense(source)) {
    return CheckRange(spec.storage, source);
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "table ", spec.name, " needs an array of shape [",
      sparse ? absl::StrCat("rows, ", spec.dim, "]")
             : absl::StrJoin(spec.shape, ", ") + "] without keys",
      source.parts.size() == 1 ? ", but the file has "
                               : ", but the first of several parts is ",
      values.ToString()));
}

// `storage` is empty unless the command line names one.
absl::StatusOr<Imported> Import(const ClusterFlags& flags,
                                const std::string& name,
                                const std::vector<std::string>& paths,
                                const ImportSelection& selection,
                                const std::string& storage, bool any_base) {
  PARAMO_ASSIGN_OR_RETURN(const ImportSource source,
                          ReadImportSource(paths, selection));
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
  Imported imported = {.parts = source.parts.size(),
                       .deleted = source.deleted.size()};
  Result<Table> table = cluster->OpenTable(name);
  const bool missing = table.status().code() == Code::kNotFound;
  ImportOrigin origin(flags, name, source.origin);
  if (!any_base && (table.ok() || missing)) {
    PARAMO_RETURN_IF_ERROR(origin.CheckBase(missing ? nullptr : &*table));
  }
  if (table.ok() || missing) {
    PARAMO_RETURN_IF_ERROR(CheckKeysFitEmbedding(*cluster, name, source));
  }
  if (missing) {
    const std::string of_file = source.storage.empty() ? "f32" : source.storage;
    PARAMO_RETURN_IF_ERROR(
        CreateFor(*cluster, name, storage.empty() ? of_file : storage, source));
    imported.created = true;
    table = cluster->OpenTable(name);
  }
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  const TableSpec& spec = table->info().spec;
  if (!storage.empty() && storage != spec.storage) {
    return absl::AlreadyExistsError(
        absl::StrCat("table ", name, " exists with storage ", spec.storage,
                     "; omit --storage, or import into a new table"));
  }
  PARAMO_RETURN_IF_ERROR(CheckFits(spec, source));
  if (!missing && source.keys) {
    PARAMO_RETURN_IF_ERROR(
        origin.NoteOtherRows(*cluster, *table, *source.keys));
  }
  PARAMO_RETURN_IF_ERROR(origin.RecordStart());
  client::RowImport import = {.parts = source.parts, .deleted = source.deleted};
  if (source.keys) import.keys = *source.keys;
  absl::Status status =
      FromClient(client::ImportRows(*cluster, *table, import, imported.rows));
  if (status.ok()) status = origin.RecordEnd();
  if (status.ok()) return imported;
  return Annotate(status, absl::StrCat("stopped after ", imported.rows,
                                       " rows; it is safe to repeat"));
}

// Declares FILE..., which takes all remaining arguments.
void AddFiles(Config& config, std::vector<std::string>& paths) {
  Setting& files = config.Texts(
      "file", paths, "a safetensors, .npz or .npy file, or numbered parts");
  files.FlagOnly().positional = true;
  files.apply = [&paths](absl::string_view path) {
    paths.emplace_back(path);
    return absl::OkStatus();
  };
}

}  // namespace

int RunTableImport(const Args& args) {
  ClusterFlags flags;
  std::string name;
  std::vector<std::string> paths;
  std::string storage;
  ImportSelection selection;
  bool any_base = false;
  Config config("paramo table import", "overwrites rows with those of a file");
  config.Positional("table", name,
                    "the table; a missing one is created with rule sgd");
  AddFiles(config, paths);
  config
      .Text("array", selection.array,
            "the array that holds the values; a pattern with * selects "
            "numbered parts")
      .Unit("NAME")
      .FlagOnly();
  config.Text("keys", selection.keys, "the array that holds the keys")
      .Unit("NAME")
      .FlagOnly();
  config.Switch("row-numbers", selection.row_numbers, "give row i the key i")
      .FlagOnly();
  config
      .Choice("storage", storage, StorageNames(),
              "the storage format of a new table")
      .Default("as exported, or f32")
      .FlagOnly();
  config
      .Switch("any-base", any_base,
              "apply a delta even if the table is not at its base")
      .FlagOnly();
  flags.AddTo(config);
  config.Check([&] {
    return selection.row_numbers && !selection.keys.empty()
               ? absl::InvalidArgumentError(
                     "give either --keys or --row-numbers")
               : absl::OkStatus();
  });
  config.Example("paramo table import ads ads.npz");
  config.Example(
      "paramo table import words model.safetensors --array wte.weight");
  config.Example(
      "paramo table import ngrams model-*.safetensors --array "
      "'*.shard_*.weight'");
  config.Preflight([&paths] {
    for (const std::string& path : paths) {
      PARAMO_RETURN_IF_ERROR(CheckCanReadFile("FILE", path));
    }
    return absl::OkStatus();
  });
  if (auto status = config.ParseMain(args)) return *status;
  const auto done = Import(flags, name, paths, selection, storage, any_base);
  if (!done.ok()) {
    const std::string files =
        paths.size() == 1 ? paths[0] : absl::StrCat(paths.size(), " files");
    return Fail(Annotate(done.status(), "importing " + files));
  }
  std::string text = absl::StrCat("imported ", Thousands(done->rows), " rows");
  if (done->parts > 1) absl::StrAppend(&text, " from ", done->parts, " parts");
  absl::StrAppend(&text, " into ", name);
  if (done->created) text += ", a new table with the rule sgd";
  if (done->deleted > 0) text += "; deleted keys: " + Thousands(done->deleted);
  return ShowDone(flags, text,
                  {{"table", name},
                   {"file", paths[0]},
                   {"parts", done->parts},
                   {"rows", done->rows},
                   {"deleted", done->deleted},
                   {"created", done->created}});
}

}  // namespace paramo::cli
