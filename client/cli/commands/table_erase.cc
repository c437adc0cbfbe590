// `paramo table erase TABLE --key KEY`: deletes rows for good.
// See docs/serve/erasing.md.
#include <cstddef>
#include <cstdio>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/commands.h"
#include "client/cli/commands/key_list.h"
#include "client/cli/commands/table_rows.h"
#include "client/cli/snapshot/support.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/file.h"
#include "paramo/erasure.h"

namespace paramo::cli {
namespace {

// 20 million keys of 20 digits take 420 MB.
constexpr size_t kKeyFileBytesMax = size_t{1} << 30;

struct EraseArguments {
  std::string table;
  std::vector<std::string> keys;
  std::string file;
  KeyList list;
  absl::Duration wait = absl::Hours(1);
  EraseOptions options;
};

// Config splits a repeatable flag at commas, which would erase other values.
absl::Status CheckNoCommaInValues(const Args& args) {
  for (size_t i = 0; i < args.size(); ++i) {
    const bool is_value =
        args[i].starts_with("--key=") || (i > 0 && args[i - 1] == "--key");
    if (!is_value || args[i].find(',') == std::string::npos) continue;
    return absl::InvalidArgumentError(
        "with --column, a --key cannot have a comma; repeat --key for several "
        "values, or erase the hash that paramo.feature_key returns");
  }
  return absl::OkStatus();
}

absl::Status ReadKeyFlags(const Args& args, EraseArguments& given) {
  if (!given.list.column.empty()) {
    if (given.keys.empty() && given.file.empty()) {
      return absl::InvalidArgumentError(
          "--column needs a value; add --key VALUE or --keys-from FILE");
    }
    PARAMO_RETURN_IF_ERROR(CheckNoCommaInValues(args));
  }
  for (const std::string& key : given.keys) {
    const absl::Status added = given.list.Add(key);
    if (added.ok()) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "--key: ", added.message(),
        "; only a built-in model takes other values, with --column NAME"));
  }
  return absl::OkStatus();
}

absl::Status ReadKeyFile(const std::string& file, KeyList& list) {
  const bool is_input = file == "-";
  PARAMO_ASSIGN_OR_RETURN(
      const std::string text,
      ReadFileUpTo(is_input ? "/dev/stdin" : file, kKeyFileBytesMax));
  return Annotate(list.AddLines(text),
                  is_input ? "standard input" : Printable(file));
}

void DeclareEraseFlags(Config& config, EraseArguments& given) {
  config.Positional("table", given.table,
                    "the table's name, or with --column the model's");
  config.Texts("key", given.keys, "delete this key for good; repeatable")
      .Unit("KEY")
      .FlagOnly();
  config
      .Text("keys-from", given.file,
            "read one key from each line of this file; - is standard input")
      .Unit("FILE")
      .FlagOnly();
  config
      .Text("column", given.list.column,
            "the keys are values of this column of a built-in model")
      .Unit("NAME")
      .FlagOnly();
  config
      .Switch("dropped", given.options.dropped,
              "the table no longer exists, but snapshots or versions have it")
      .FlagOnly();
  config
      .Texts("store", given.options.stores,
             "this store also gets erasures from now on; repeatable")
      .Unit("URL")
      .FlagOnly();
  config
      .Texts("forget-store", given.options.forget_stores,
             "stop writing erasures to this store, and to missing ones below "
             "it; repeatable")
      .Unit("URL")
      .FlagOnly();
  config
      .Switch("no-other-stores", given.options.no_other_stores,
              "for all tables, the cluster lacks only the stores of --store")
      .FlagOnly();
  config
      .Duration("wait", given.wait,
                {absl::Milliseconds(1), absl::Hours(7 * 24)},
                "how long the servers, and then the stores, may take")
      .FlagOnly();
}

void PrintErasureNote(const std::string& line) {
  std::fprintf(stderr, "paramo: %s\n", line.c_str());
}

int ShowErasure(const std::string& table, const ClusterFlags& flags,
                const ErasureResult& result) {
  for (const std::string& line : result.warnings) PrintErasureNote(line);
  std::string text;
  if (result.keys > 0) {
    absl::StrAppend(
        &text, "keys that had a row: ", result.found, " of ", result.keys,
        result.is_repeat ? "; an earlier erasure has named each of them\n"
                         : "\n");
  }
  absl::StrAppend(
      &text, "erased the deleted rows of ",
      result.tables.empty() ? table : absl::StrJoin(result.tables, " and "),
      " from the files of all running servers\n",
      result.keys == 0
          ? "A restore brings back every row whose key no erasure has named.\n"
          : "Restores, copies and serving processes leave these keys out.\n");
  if (result.keys > 0 && !result.former_tables.empty()) {
    absl::StrAppend(&text, "That includes the states under the former name(s) ",
                    absl::StrJoin(result.former_tables, ", "), ".\n");
  }
  absl::StrAppend(&text, "The bytes remain in earlier versions and snapshots ",
                  "until those are deleted.\nstores that have the record: ",
                  result.stores.empty()
                      ? "none"
                      : Printable(absl::StrJoin(result.stores, ", "), 4096));
  return ShowDone(flags, text,
                  {{"table", table},
                   {"keys", result.keys},
                   {"found", result.found},
                   {"is_repeat", result.is_repeat},
                   {"retired_servers", result.retired_servers},
                   {"stores", ListCell(result.stores)}});
}

}  // namespace

int RunTableErase(const Args& args) {
  // Config would advise a --config file, which takes no keys.
  if (absl::StrJoin(args, "").size() > kArgumentBytesMax) {
    PrintErasureNote(
        "the command line is too long; put one key on each line of a file, and "
        "pass --keys-from FILE");
    return kExitUsage;
  }
  ClusterFlags flags;
  EraseArguments given;
  Config config("paramo table erase",
                "permanently removes deleted rows from the servers' files");
  DeclareEraseFlags(config, given);
  flags.AddTo(config);
  config.Check([&] { return ReadKeyFlags(args, given); });
  config.Example("paramo table erase users --key 1042 --key 77");
  config.Example(
      "paramo table erase clicks --column user --keys-from gone.txt");
  if (auto status = config.ParseMain(args)) return *status;
  KeyList& list = given.list;
  if (!given.file.empty()) {
    const absl::Status read = ReadKeyFile(given.file, list);
    if (!read.ok()) return Fail(read);
  }
  given.options.timeout = absl::ToChronoMilliseconds(flags.timeout);
  given.options.wait = absl::ToChronoMilliseconds(given.wait);
  given.options.log = PrintErasureNote;
  const auto cluster = ConnectTo(flags);
  if (!cluster.ok()) return Fail(cluster.status());
  const Result<ErasureResult> result =
      list.column.empty()
          ? EraseKeys(**cluster, given.table, list.keys, given.options)
          : EraseValues(**cluster, given.table, list.column, list.values,
                        given.options);
  return result.ok() ? ShowErasure(given.table, flags, *result)
                     : Fail(result.status());
}

}  // namespace paramo::cli
