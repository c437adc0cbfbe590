#include "worker/data/formats/text_pieces.h"

#include <algorithm>
#include <utility>

#include "absl/strings/match.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"

namespace paramo {
namespace {

// These limits bound the memory for short rows and for many threads.
constexpr size_t kPieceLinesMax = 4096;
constexpr size_t kRoundPiecesMax = 32;

// A pipe that is empty for this long has paused. Shorter gaps are normal for a
// fast writer, and emptying the pipeline for them would idle the threads.
constexpr absl::Duration kPipePatience = absl::Milliseconds(1);
// After this time any gap ends a round, so that a trickle is answered too.
constexpr absl::Duration kPatientRoundTime = absl::Milliseconds(50);

class LinePosition final : public Position {
 public:
  LinePosition(const LineReader& reader, size_t line, size_t column = 0)
      : reader_(reader), line_(line), column_(column) {}

  const std::string& path() const override { return reader_.path(); }
  size_t line() const override { return line_; }
  absl::Status Error(absl::string_view problem) const override {
    return reader_.ErrorAt(line_, problem, column_);
  }

 private:
  const LineReader& reader_;
  const size_t line_;
  const size_t column_;
};

// Three stages run at the same time, each on one round of pieces:
//
//   Read (one thread) -> Parse (all threads) -> Deliver (the calling thread)
//
// Parse assumes that a piece starts with a row. If the piece before it ended
// inside a quoted value, Deliver parses the piece again from that value's row.
// Borrows its arguments.
class TextPipeline {
 public:
  TextPipeline(LineReader& reader, const TextSyntax& syntax,
               const PieceSink& sink, RowCounts& counts)
      : reader_(reader), syntax_(syntax), sink_(sink), counts_(counts) {}

  absl::Status Run(TextLines head) {
    while (!read_all_) {
      paused_ = false;
      has_lines_ = head.end() > head.first;
      PARAMO_RETURN_IF_ERROR(RunUntilPause(std::exchange(head, {})));
    }
    return absl::OkStatus();
  }

 private:
  absl::Status RunUntilPause(TextLines head) {
    const size_t pieces = std::min(2 * sink_.threads.count(), kRoundPiecesMax);
    Round reading(pieces);
    Round parsing(pieces);
    Round delivering(pieces);
    parsing.front().lines = std::move(head);
    Read(parsing);
    absl::Status status;
    while (status.ok() && !(parsing.empty() && delivering.empty())) {
      sink_.threads.ForEach(2 + parsing.size(), [&](size_t task) {
        if (task == 0) {
          status = Deliver(delivering);
        } else if (task == 1) {
          Read(reading);
        } else {
          Parse(parsing[task - 2]);
        }
      });
      delivering.swap(parsing);
      parsing.swap(reading);
    }
    return status;
  }

  // Threads write to neighbouring pieces, which must not share a cache line.
  struct alignas(64) Piece {
    TextLines lines;
    absl::Status read_status;  // concerns what follows the lines
    double progress = 0;
    std::unique_ptr<LinesParser> parser;  // null before the first Parse
    std::unique_ptr<ExamplePiece> examples;
    ParsedLines parsed;
    absl::Status parse_status;
  };
  using Round = std::vector<Piece>;

  // Shortens `round` at the end of the file, and at a pause.
  void Read(Round& round) {
    const Deadline patient(clock_, kPatientRoundTime);
    size_t count = 0;
    while (count < round.size() && !read_all_ && !paused_) {
      Piece& piece = round[count++];
      piece.read_status = ReadLines(piece.lines, patient);
      piece.progress = reader_.progress();
      read_all_ = piece.lines.last || !piece.read_status.ok();
    }
    round.resize(count);
  }

  // A piece may double in size to end after an even number of quotes, where a
  // row most likely ends.
  absl::Status ReadLines(TextLines& lines, const Deadline& patient) {
    lines.first = reader_.line() + 2 - lines.offsets.size();
    const auto has_room = [&](size_t factor) {
      return lines.text.size() < factor * sink_.text_bytes &&
             lines.offsets.size() <= factor * kPieceLinesMax;
    };
    for (bool in_quotes = false; has_room(in_quotes ? 2 : 1);) {
      if (is_prompt_ && std::exchange(has_lines_, true)) {
        const absl::Duration patience = std::min(kPipePatience, patient.left());
        PARAMO_ASSIGN_OR_RETURN(paused_, reader_.IsPaused(patience));
        if (paused_) break;
      }
      absl::string_view line;
      PARAMO_ASSIGN_OR_RETURN(const bool more, reader_.Next(line));
      lines.last = !more;
      if (!more) break;
      lines.Append(line);
      if (syntax_.quote != 0 && absl::StrContains(line, syntax_.quote)) {
        in_quotes ^= std::ranges::count(line, syntax_.quote) % 2 == 1;
      }
    }
    return absl::OkStatus();
  }

  void Parse(Piece& piece) const {
    if (piece.parser == nullptr) {
      piece.parser = syntax_.make_parser();
      piece.examples = sink_.make_piece();
    }
    piece.parsed = {};
    piece.examples->Clear();
    piece.parse_status =
        piece.parser->Parse(piece.lines, *piece.examples, piece.parsed);
    piece.examples->Seal();
  }

  absl::Status Deliver(Round& round) {
    for (Piece& piece : round) {
      if (piece.parser == nullptr) break;  // the pipeline is still filling
      if (open_row_.end() > open_row_.first) {
        ExtendOpenRow(piece.lines, piece.lines.first);
        piece.lines = std::exchange(open_row_, {});
        Parse(piece);
      }
      PARAMO_RETURN_IF_ERROR(DeliverExamples(piece));
      if (piece.parsed.open_row != 0) {
        open_row_.first = piece.parsed.open_row;
        ExtendOpenRow(piece.lines, open_row_.first);
      }
      piece.lines.text.clear();
      piece.lines.offsets.resize(1);
    }
    return absl::OkStatus();
  }

  void ExtendOpenRow(const TextLines& lines, size_t first) {
    for (size_t number = first; number < lines.end(); ++number) {
      open_row_.Append(lines.line(number));
    }
    open_row_.last = lines.last;
  }

  absl::Status DeliverExamples(Piece& piece) {
    const ParsedLines& parsed = piece.parsed;
    auto bad = parsed.bad_lines.begin();
    const auto skip_before = [&](size_t end) -> absl::Status {
      for (; bad != parsed.bad_lines.end() && bad->line < end; ++bad) {
        PARAMO_RETURN_IF_ERROR(piece.examples->Skip(
            bad->row, LinePosition(reader_, bad->line, bad->row.column)));
      }
      return absl::OkStatus();
    };
    for (size_t index = 0; const size_t line : parsed.example_lines) {
      PARAMO_RETURN_IF_ERROR(skip_before(line));
      PARAMO_RETURN_IF_ERROR(
          piece.examples->Accept(index++, LinePosition(reader_, line)));
    }
    PARAMO_RETURN_IF_ERROR(skip_before(SIZE_MAX));
    if (absl::IsInvalidArgument(piece.parse_status)) {
      // A pipe's earlier rows get their results, however they were grouped.
      if (is_prompt_) {
        PARAMO_RETURN_IF_ERROR(piece.examples->Finish(piece.progress));
      }
      return reader_.ErrorAt(parsed.error_line, piece.parse_status.message(),
                             parsed.error_column);
    }
    PARAMO_RETURN_IF_ERROR(piece.parse_status);
    PARAMO_RETURN_IF_ERROR(piece.read_status);
    counts_.Append(parsed.counts);
    piece.parser->Review();
    return piece.examples->Finish(piece.progress);
  }

  LineReader& reader_;
  const TextSyntax& syntax_;
  const PieceSink& sink_;
  RowCounts& counts_;
  const bool is_prompt_ = sink_.is_prompt && reader_.is_pipe();
  const SteadyClock clock_{};
  TextLines open_row_;  // used by Deliver

  // Used by Read.
  bool read_all_ = false;
  bool paused_ = false;
  bool has_lines_ = false;  // since the last pause
};

}  // namespace

absl::Status ParsedLines::Reject(size_t line, BadRow row,
                                 const ExampleFormat& format) {
  if (format.max_bad_rows.allows_any()) {
    bad_lines.push_back({line, std::move(row)});
    return absl::OkStatus();
  }
  error_line = line;
  error_column = row.column;
  return absl::InvalidArgumentError(row.problem + kBadRowAdvice);
}

absl::Status ReadTextPieces(LineReader& reader, TextLines head,
                            const TextSyntax& syntax, const PieceSink& sink,
                            RowCounts& counts) {
  return TextPipeline(reader, syntax, sink, counts).Run(std::move(head));
}

}  // namespace paramo
