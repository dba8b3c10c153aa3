// Sets of item indexes that are never expanded, so their cost depends only on the number of ranges.

interface Range {
  first: number;
  last: number;
  step: number;
  /** The number of members in earlier ranges. */
  before: number;
}

export class IndexSet {
  readonly size: number = 0;
  private readonly ranges: Range[] = [];

  /** Parses ascending, disjoint ranges such as `0-9,17,20-80:10`. */
  constructor(text: string) {
    for (const part of text ? text.split(",") : []) {
      const [first = 0, last = first, step = 1] = part.split(/[-:]/).map(Number);
      this.ranges.push({ first, last, step, before: this.size });
      this.size += (last - first) / step + 1;
    }
  }

  /** Counts the members below `index`. */
  rank(index: number): number {
    const range = this.findLast((range) => range.first < index);
    if (!range) return 0;
    return range.before + Math.ceil((Math.min(index, range.last + 1) - range.first) / range.step);
  }

  /** Returns the member that has `position` members below it. */
  at(position: number): number | undefined {
    const range = this.findLast((range) => range.before <= position);
    if (!range || position >= this.size) return undefined;
    return range.first + (position - range.before) * range.step;
  }

  /** Counts the members from `first` to `last`, inclusive. */
  count(first: number, last: number): number {
    return this.rank(last + 1) - this.rank(first);
  }

  has(index: number): boolean {
    return Number.isInteger(index) && this.count(index, index) === 1;
  }

  /** Searches by bisection: `matches` must hold for a prefix of the ranges. */
  private findLast(matches: (range: Range) => boolean): Range | undefined {
    let low = 0;
    let high = this.ranges.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (matches(this.ranges[middle]!)) low = middle + 1;
      else high = middle;
    }
    return this.ranges[low - 1];
  }
}
