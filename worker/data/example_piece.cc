#include "worker/data/example_piece.h"

#include <utility>
#include <vector>

namespace paramo {
namespace {

class CopiedExamples final : public ExamplePiece {
 public:
  CopiedExamples(const ExampleSink& sink, const BadRowSink& skip)
      : sink_(sink), skip_(skip) {}

  void Clear() override { examples_.clear(); }
  void Add(const Example& example) override { examples_.push_back(example); }
  absl::Status Accept(size_t index, const Position& position) override {
    return sink_(examples_[index], position);
  }
  absl::Status Skip(const BadRow& row, const Position& position) override {
    return skip_ ? skip_(row, position) : ExamplePiece::Skip(row, position);
  }

 private:
  const ExampleSink& sink_;
  const BadRowSink& skip_;
  std::vector<Example> examples_;
};

}  // namespace

PieceSink OneByOne(ExampleSink sink, BadRowSink skip) {
  return {[sink = std::move(sink), skip = std::move(skip)] {
    return std::make_unique<CopiedExamples>(sink, skip);
  }};
}

}  // namespace paramo
