// `paramo table neighbours TABLE KEY`: the rows nearest to one by direction.
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "client/cli/commands.h"
#include "client/cli/commands/neighbours.h"
#include "client/cli/commands/table_rows.h"
#include "client/cli/output.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/text/unicode.h"

namespace paramo::cli {
namespace {

struct Question {
  std::string table;
  std::string key;  // a number; with `names` a name
  std::string names;
  std::string column;
  uint32_t k = 10;
};

absl::StatusOr<Records> Answer(const Question& question,
                               const ClusterFlags& flags) {
  KeyNames names;
  uint64_t key = KeyNames::KeyOf(question.key, question.column);
  if (!question.names.empty()) {
    PARAMO_ASSIGN_OR_RETURN(names,
                            KeyNames::Read(question.names, question.column));
    if (!names.Has(key)) {
      return absl::NotFoundError(absl::StrCat(Printable(question.key, 64),
                                              " is not among the names "
                                              "of ",
                                              Printable(question.names)));
    }
  } else if (uint64_t number = 0; question.column.empty() &&
                                  absl::SimpleAtoi(question.key, &number)) {
    key = number;
  }
  NeighbourQuery query = {
      .key = key, .k = question.k, .timeout = flags.timeout};
  // The table also holds the values of other columns.
  if (!question.column.empty() && !question.names.empty()) {
    query.allow = names.Keys();
  }
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
  PARAMO_ASSIGN_OR_RETURN(const Table table,
                          OpenSparseTable(*cluster, question.table));
  // A row of deepfm's joined table is an embedding, followed by a weight.
  if (question.table.ends_with(".key_rows") && table.dim() > 1) {
    query.ignored_values = 1;
  }
  const auto nearest = FindNeighbours(*cluster, table, query);
  if (absl::IsNotFound(nearest.status()) && !question.column.empty()) {
    return Annotate(nearest.status(),
                    absl::StrCat("value ", Quoted(question.key), " of column ",
                                 Quoted(question.column)));
  }
  PARAMO_RETURN_IF_ERROR(nearest.status());
  Records records({"key", "name", "cosine"});
  for (const Neighbour& neighbour : *nearest) {
    records.Add({neighbour.key,
                 names.Has(neighbour.key) ? names.NameOf(neighbour.key) : "",
                 neighbour.cosine});
  }
  return records;
}

}  // namespace

int RunTableNeighbours(const Args& args) {
  ClusterFlags flags;
  Question question;
  Config config("paramo table neighbours",
                "finds a row's nearest rows by cosine similarity");
  config.Positional("table", question.table, "the table's name");
  config.Positional("key", question.key,
                    "a key, or a name if the keys are hashes of names");
  config.Int("k", question.k, {1, 10000}, "the number of rows to show");
  config
      .Text("names", question.names,
            "print names from this file instead of keys; it has one name per "
            "line, or the output of apt-cache dumpavail, and must include KEY")
      .Unit("FILE");
  config
      .Text("column", question.column,
            "KEY and the names are values of this column of the training "
            "data; only the names are candidates (docs/train/data.md)")
      .Unit("NAME");
  flags.AddTo(config);
  config.Example("paramo table neighbours ads 4711 --k 5");
  config.Example("apt-cache pkgnames > names");
  config.Example(
      "paramo table neighbours debgraph.target firefox-esr --names names");
  if (auto status = config.ParseMain(args)) return *status;
  absl::StatusOr<Records> records = Answer(question, flags);
  if (!records.ok()) return Fail(records.status());
  Print(flags.json() ? records->Json().Dump() + "\n" : records->Table());
  return kExitOk;
}

}  // namespace paramo::cli
