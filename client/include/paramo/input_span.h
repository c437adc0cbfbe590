// An array argument that a call may read after the call has returned.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <type_traits>
#include <utility>
#include <vector>

#include "paramo/compiler.h"

namespace paramo {
inline namespace sdk {

namespace internal {

// Whether a moved Array keeps its elements alive. An allocator with state may
// point to an arena that ends earlier.
template <typename Array>
inline constexpr bool kOwnsElements = false;
template <typename T, typename Allocator>
inline constexpr bool kOwnsElements<std::vector<T, Allocator>> =
    std::allocator_traits<Allocator>::is_always_equal::value;

}  // namespace internal

// Accepts whatever std::span<const T> accepts. It takes over a temporary or
// moved std::vector. It borrows a named array, a standard view (a borrowed
// range such as std::span), or a pointer with a size. It copies the elements of
// every other temporary, whose type does not say who owns them.
//
// Cost: borrowing is free. Taking over a vector costs one small allocation.
template <typename T>
class InputSpan : public std::span<const T> {
  using View = std::span<const T>;

 public:
  InputSpan() = default;

  template <typename Array,
            typename = std::enable_if_t<
                !std::is_same_v<std::remove_cvref_t<Array>, InputSpan> &&
                std::is_convertible_v<Array, View>>>
  InputSpan(Array&& array) {
    using Plain = std::remove_cvref_t<Array>;
    if constexpr (std::is_lvalue_reference_v<Array> ||
                  std::ranges::enable_borrowed_range<Plain>) {
      Borrow(std::forward<Array>(array));
    } else if constexpr (internal::kOwnsElements<Plain>) {
      Own(std::make_shared<Plain>(std::forward<Array>(array)));
    } else {
      Copy(std::forward<Array>(array));
    }
  }

  // A list in braces, such as {{1, 2, 3}}.
  template <size_t N>
  InputSpan(const T (&&list)[N]) {
    Copy(list);
  }

  template <typename First, typename EndOrSize,
            typename = std::enable_if_t<
                std::is_constructible_v<View, First, EndOrSize>>>
  InputSpan(First first, EndOrSize end) : View(first, end) {}

  // Null if the array is borrowed.
  const std::shared_ptr<const void>& owner() const { return owner_; }

 private:
  void Borrow(View view) { View::operator=(view); }
  template <typename Array>
  void Own(std::shared_ptr<Array> array) {
    Borrow(*array);
    owner_ = std::move(array);
  }
  void Copy(View view) {
    Own(std::make_shared<std::vector<T>>(view.begin(), view.end()));
  }

  std::shared_ptr<const void> owner_;  // shared with copies, parts and calls
};

}  // namespace sdk
}  // namespace paramo
