// Trains a DeepFM whose keys have one stored row each
// (common/model/joined_rows.h).
#pragma once

#include <memory>

#include "worker/model/sparse_model.h"

namespace paramo {

// Returns a model whose tables are JoinTables(deepfm->tables()).
std::unique_ptr<SparseModel> MakeJoinedModel(
    std::unique_ptr<SparseModel> deepfm);

}  // namespace paramo
