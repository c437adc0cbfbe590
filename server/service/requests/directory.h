// The tables that a request names. The directories of its bundles are read and
// checked once, for authorization, admission, planning and the shards.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "common/mem/pool.h"
#include "common/wire/request.h"
#include "server/shard/cluster_view.h"
#include "server/shard/table_part.h"

namespace paramo {

// Life: part of a ServedRequest, and keeps its memory for the next request.
// Threads: one reads the request; after that any may use the result.
class RequestDirectory {
 public:
  // The directory must be empty. A malformed section only gets a status.
  void Read(const wire::RequestView& request,
            std::shared_ptr<const ClusterView> view);
  void Clear();

  // One for each section, in the order of the request.
  std::span<const SectionDirectory> pushes() const {
    return std::span(sections_).first(push_count_);
  }
  std::span<const SectionDirectory> pulls() const {
    return std::span(sections_).subspan(push_count_);
  }

  size_t bytes() const { return VectorBytes(parts_, sections_, ends_); }

 private:
  void ReadSection(const wire::RequestView& request,
                   const wire::SectionView& section);

  std::shared_ptr<const ClusterView> view_;  // owns the tables' configs
  std::vector<ListedPart> parts_;            // of all sections
  std::vector<SectionDirectory> sections_;
  std::vector<size_t> ends_;  // of each section in parts_
  size_t push_count_ = 0;
};

}  // namespace paramo
