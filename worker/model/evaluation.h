// How well a sparse model predicts held-out data.
#pragma once

#include <cstddef>
#include <string>
#include <utility>
#include <vector>

#include "worker/model/held_out_loss.h"

namespace paramo {

struct Evaluation {
  double metric = 0;  // the AUC, or the RMSE of a regression

  // The rest is set by the models logistic and deepfm only.
  double loss = 0;  // the log loss, or the mean squared error
  std::vector<std::pair<const char*, double>> figures = {};  // by output key
  std::vector<float> unseen = {};  // by field, the share of unseen values
  // The mean of weight times the second derivative of the loss by the output.
  double curvature = 0;
  double constant_loss = 0;  // of always predicting the mean label
  // Whether `loss` exceeds `constant_loss` by more than chance explains.
  bool is_worse_than_constant = false;
  // The same for always predicting the mean label of the training data.
  bool is_worse_than_training_mean = false;
  HeldOutLoss loss_in_parts = {};
  // With data.auc_group: all groups, and those that have both classes.
  size_t groups = 0;
  size_t ranked_groups = 0;

  // Returns "NAME 0.1234" for each of `figures`, each preceded by `separator`.
  std::string FormatFigures(const char* separator) const;
};

}  // namespace paramo
