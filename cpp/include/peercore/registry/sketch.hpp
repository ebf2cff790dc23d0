#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace peercore::registry {

/// An invertible Bloom lookup table over 64-bit fingerprints: what two sets differ in can be read from the difference
/// of their sketches, however many elements they share. One of n cells gives back about n / 1.5 differences.
/// (Eppstein et al., "What's the Difference?", SIGCOMM 2011.) Not thread-safe. The text form is remote input: `decode`
/// takes only what `encode` can have made, and `differences` ends whatever the cells hold. Format, hash functions and
/// test vectors: docs/internals/formats/registry_gossip.md.
class Sketch {
 public:
  /// Sizes a sketch may have, in cells: about 40, 340 and 2,700 differences.
  static constexpr std::size_t kSizes[] = {64, 512, 4096};
  static constexpr std::size_t kLevels = 3;
  /// Cells that an element is in, one of each quarter of the table. With three, two elements of 64 cells share all of
  /// theirs so often that 20 differences cannot be read in 2.1 % of all cases; with four in 0.3 %. See decision 7.
  static constexpr std::size_t kHashes = 4;

  /// Empty, of kSizes[level] cells.
  explicit Sketch(std::size_t level);

  /// An element is there at most once, and only one that is there is removed. 0 is no fingerprint.
  void add(std::uint64_t fingerprint) noexcept { toggle(fingerprint, 1); }
  void remove(std::uint64_t fingerprint) noexcept { toggle(fingerprint, -1); }

  struct Differences {
    std::vector<std::uint64_t> mine;    ///< only in this one; ascending
    std::vector<std::uint64_t> theirs;  ///< only in the other; ascending
  };
  /// Nothing when there are too many to read, or the sizes differ.
  [[nodiscard]] std::optional<Differences> differences(const Sketch& other) const;

  /// About how many elements the two sets differ by, also where `differences` cannot read them; 0 when the sizes of the
  /// sketches differ. Of 64 cells it is off by a fifth mostly, of more by less.
  [[nodiscard]] std::size_t estimate(const Sketch& other) const;

  [[nodiscard]] std::size_t level() const noexcept { return level_; }
  /// Base64; cells that are zero cost little. About 18 bytes a cell where the set has thousands of elements, never more
  /// than 23.
  [[nodiscard]] std::string encode() const;
  [[nodiscard]] static std::optional<Sketch> decode(std::string_view text);

  friend bool operator==(const Sketch&, const Sketch&) = default;

 private:
  struct Cell {
    std::int32_t count = 0;
    std::uint32_t check = 0;
    std::uint64_t sum = 0;
    friend bool operator==(const Cell&, const Cell&) = default;
  };
  using Positions = std::array<std::size_t, kHashes>;

  [[nodiscard]] Positions positions(std::uint64_t fingerprint) const noexcept;
  void toggle(std::uint64_t fingerprint, int by) noexcept;
  void subtract(const Sketch& other) noexcept;
  [[nodiscard]] bool holds_one(std::size_t at) const noexcept;
  [[nodiscard]] bool read_cells(std::string_view bytes);
  [[nodiscard]] bool counts_agree() const noexcept;

  std::size_t level_;
  std::vector<Cell> cells_;
};

}  // namespace peercore::registry
