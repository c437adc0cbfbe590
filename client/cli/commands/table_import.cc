// `paramo table import TABLE FILE`: assigns the rows of a tensor file.
#include <algorithm>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/commands.h"
#include "client/cli/commands/import_origin.h"
#include "client/cli/commands/import_source.h"
#include "client/cli/commands/table_rows.h"
#include "client/cli/commands/table_spec.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/config/paths.h"
#include "common/routing/storage_formats.h"
#include "common/routing/write_mark.h"

namespace paramo::cli {
namespace {

struct Imported {
  uint64_t rows = 0;
  uint64_t deleted = 0;
  bool created = false;
};

// The dim of a sparse table that can hold `values`, or 0 if there is none.
uint32_t SparseDim(const ArrayHeader& values) {
  if (values.shape.size() == 1) return 1;
  return values.shape.size() == 2 && values.shape[1] <= kDimMax
             ? values.shape[1]
             : 0;
}

std::vector<uint64_t> DenseShape(const ArrayHeader& values) {
  return values.shape.empty() ? std::vector<uint64_t>{1} : values.shape;
}

absl::Status CheckRange(const std::string& storage,
                        const ImportSource& source) {
  PARAMO_ASSIGN_OR_RETURN(const StorageFormat format,
                          FindStorageFormat(storage));
  if (source.magnitude_max <= format.value_max) return absl::OkStatus();
  return absl::InvalidArgumentError(
      absl::StrCat(source.values.ToString(), " has a value of magnitude ",
                   source.magnitude_max, ", but the range of storage ", storage,
                   " ends at ", format.value_max));
}

absl::Status CreateFor(Cluster& cluster, const std::string& name,
                       const std::string& storage, const ImportSource& source) {
  PARAMO_RETURN_IF_ERROR(CheckRange(storage, source));
  const ArrayHeader& values = source.values;
  TableSpec spec;
  spec.name = name;
  spec.storage = storage;
  if (!source.keys && (values.shape.size() != 2 || values.name == "value")) {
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
  if (sparse ? SparseDim(source.values) == spec.dim
             : DenseShape(source.values) == spec.shape && !source.keys) {
    return CheckRange(spec.storage, source);
  }
  return absl::InvalidArgumentError(
      absl::StrCat("table ", spec.name, " needs an array of shape [",
                   sparse ? absl::StrCat("rows, ", spec.dim, "]")
                          : absl::StrJoin(spec.shape, ", ") + "] without keys",
                   ", but the file has ", source.values.ToString()));
}

// The rows of a dense tensor are its blocks; the last one is padded with zeros.
absl::Status AssignRows(const Table& table, const TensorFile& file,
                        const ImportSource& source, Imported& imported) {
  if (!source.deleted.empty()) {
    PARAMO_RETURN_IF_ERROR(FromClient(table.Delete(source.deleted).status()));
    imported.deleted = source.deleted.size();
  }
  PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file.Read(source.values));
  const size_t dim = table.dim();
  std::vector<uint64_t> keys;
  std::vector<float> values;
  for (uint64_t left = source.values.elements; left > 0;) {
    values.resize(std::min(left, kPullFloats / dim * dim));
    PARAMO_RETURN_IF_ERROR(reader.Read(absl::MakeSpan(values)));
    left -= values.size();
    keys.resize((values.size() + dim - 1) / dim);
    values.resize(keys.size() * dim);
    for (size_t i = 0; i < keys.size(); ++i) {
      const uint64_t row = imported.rows + i;
      keys[i] = source.keys ? (*source.keys)[row] : row;
    }
    PARAMO_RETURN_IF_ERROR(FromClient(table.Assign(keys, values).status()));
    imported.rows += keys.size();
  }
  return absl::OkStatus();
}

// The mark stays if the import is interrupted.
absl::Status AssignRowsUnderMark(Cluster& cluster, const Table& table,
                                 const TensorFile& file,
                                 const ImportSource& source,
                                 Imported& imported) {
  TableSpec mark;
  mark.name = WriteMarkName(table.name());
  mark.dim = 1;
  mark.seed = kLoadMarkSeed;
  const Status marked = cluster.CreateTable(mark).status();
  // If the cluster has no room for another table, the import has no mark.
  if (marked.code() != Code::kAlreadyExists &&
      marked.code() != Code::kResourceExhausted) {
    PARAMO_RETURN_IF_ERROR(FromClient(marked));
  }
  PARAMO_RETURN_IF_ERROR(AssignRows(table, file, source, imported));
  return FromClient(cluster.DropTables({mark.name}));
}

// `storage` is empty unless the command line names one.
absl::StatusOr<Imported> Import(const ClusterFlags& flags,
                                const std::string& name,
                                const std::string& path,
                                const ImportSelection& selection,
                                const std::string& storage, bool any_base) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile file, TensorFile::Open(path));
  PARAMO_ASSIGN_OR_RETURN(const ImportSource source,
                          ReadImportSource(file, selection));
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
  Imported imported;
  Result<Table> table = cluster->OpenTable(name);
  const bool missing = table.status().code() == Code::kNotFound;
  ImportOrigin origin(flags, name, source.origin);
  if (!any_base && (table.ok() || missing)) {
    PARAMO_RETURN_IF_ERROR(origin.CheckBase(missing ? nullptr : &*table));
  }
  if (missing) {
    const std::string of_file = file.storage().empty() ? "f32" : file.storage();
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
  absl::Status status =
      AssignRowsUnderMark(*cluster, *table, file, source, imported);
  if (status.ok()) status = origin.RecordEnd();
  if (status.ok()) return imported;
  return Annotate(status, absl::StrCat("stopped after ", imported.rows,
                                       " rows; it is safe to repeat"));
}

}  // namespace

int RunTableImport(const Args& args) {
  ClusterFlags flags;
  std::string name;
  std::string path;
  std::string storage;
  ImportSelection selection;
  bool any_base = false;
  Config config("paramo table import", "overwrites rows with those of a file");
  config.Positional("table", name,
                    "the table; a missing one is created with rule sgd");
  config.Positional("file", path, "a safetensors, .npz or .npy file");
  config.Text("array", selection.array, "the array that holds the values")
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
  config.Preflight([&path] { return CheckCanReadFile("FILE", path); });
  if (auto status = config.ParseMain(args)) return *status;
  const auto done = Import(flags, name, path, selection, storage, any_base);
  if (!done.ok()) return Fail(Annotate(done.status(), "importing " + path));
  std::string text =
      absl::StrCat("imported ", Thousands(done->rows), " rows into ", name);
  if (done->created) text += ", a new table with the rule sgd";
  if (done->deleted > 0) text += "; deleted keys: " + Thousands(done->deleted);
  return ShowDone(flags, text,
                  {{"table", name},
                   {"file", path},
                   {"rows", done->rows},
                   {"deleted", done->deleted},
                   {"created", done->created}});
}

}  // namespace paramo::cli
