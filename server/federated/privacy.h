// The Gaussian mechanism with Poisson sampling, and its Renyi accountant.
// Sources: Mironov, Talwar and Zhang 2019; Balle et al. 2020 for epsilon.
#pragma once

#include <span>
#include <string>
#include <vector>

namespace paramo::federated {

// Privacy loss as Renyi divergences at fixed orders. Empty means none.
using PrivacyLoss = std::vector<double>;

// The loss of one round. `noise` is the standard deviation over the clip norm.
PrivacyLoss ComputeRoundLoss(double sampling_rate, double noise);
PrivacyLoss Compose(PrivacyLoss a, const PrivacyLoss& b);
// Merges two records of one history, either of which may be stale.
PrivacyLoss Greatest(PrivacyLoss a, const PrivacyLoss& b);
double ComputeEpsilon(const PrivacyLoss& loss, double delta);

// The same seed gives the same noise.
void AddGaussianNoise(const std::string& seed, double deviation,
                      std::span<double> values);

}  // namespace paramo::federated
