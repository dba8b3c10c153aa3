interface SortHeaderProps {
  title: string;
  class?: string;
  /** Unset unless the table is sorted by this column. */
  descending?: boolean;
  onClick: () => void;
}

export function SortHeader({ title, class: classes, descending, onClick }: SortHeaderProps) {
  const direction = descending ? "descending" : "ascending";
  return (
    <th class={classes} aria-sort={descending === undefined ? undefined : direction}>
      <button type="button" class="sort-button" onClick={onClick}>
        {title}
      </button>
    </th>
  );
}
