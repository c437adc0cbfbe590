#include "client/cli/commands/completion.h"

#include <string>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/command_list.h"

namespace paramo::cli {
namespace {

// The flags come from the help, so they match the installed program.
constexpr char kFunctionsStart[] = R"sh(_paramo_flags() {
  paramo "$@" --help-all 2>/dev/null | sed -n 's/^  \(--[a-z0-9-]*\).*/\1/p'
}
# Takes the current word, and then the words between `paramo` and that word.
_paramo_candidates() {
  local word="$1"
  shift
  if [ "${1-}" = help ]; then shift; fi
  case "$#:${1-}:$word" in
)sh";

constexpr char kFunctionsEnd[] = R"sh(    *:*:-*) _paramo_flags "$1" ;;
  esac
}
)sh";

constexpr char kBashHook[] = R"sh(_paramo() {
  local word=${COMP_WORDS[COMP_CWORD]} found
  found=$(_paramo_candidates "$word" "${COMP_WORDS[@]:1:COMP_CWORD-1}")
  mapfile -t COMPREPLY < <(compgen -W "$found" -- "$word")
}
complete -o default -F _paramo paramo
)sh";

constexpr char kZshHook[] = R"sh(_paramo() {
  local -a found
  found=($(_paramo_candidates "${words[CURRENT]}" "${words[@]:1:$((CURRENT - 2))}"))
  compadd -a found || _files
}
compdef _paramo paramo
)sh";

// Returns the functions that both shells share.
std::string FormatFunctions() {
  const auto words_of = [](const std::string& group) {
    return absl::StrJoin(ListWords(group), " ");
  };
  std::string script = absl::StrCat(kFunctionsStart, "    0::*) echo help ",
                                    words_of(""), " ;;\n");
  for (const std::string& group : ListWords("")) {
    if (words_of(group).empty()) continue;
    absl::StrAppend(&script, "    1:", group, ":*) echo ", words_of(group),
                    " ;;\n    *:", group,
                    ":-*) _paramo_flags \"$1\" \"$2\" ;;\n");
  }
  return script + kFunctionsEnd;
}

}  // namespace

int RunCompletion(const Args& args) {
  std::string shell;
  Config config("paramo completion", "prints a shell's completion script");
  config.LeaveFileAlone();
  config.Positional("shell", shell, "bash or zsh");
  config.Check([&shell]() -> absl::Status {
    if (shell == "bash" || shell == "zsh") return absl::OkStatus();
    return absl::InvalidArgumentError("SHELL must be bash or zsh");
  });
  config.Example("source <(paramo completion bash)");
  if (auto status = config.ParseMain(args)) return *status;
  Print(FormatFunctions() + (shell == "bash" ? kBashHook : kZshHook));
  return kExitOk;
}

}  // namespace paramo::cli
