import { Button, Group, Table, TextInput, VisuallyHidden } from "@mantine/core";
import { useState, type ReactNode } from "react";
import { Hint } from "./basics";
import { cellOf, filterRows, sortRows, type Column, type Sort } from "./rows";
import "./table.css";

export const pageSize = 25;

/** Shorter tables have no filter, and no sort buttons at phone width. */
const manyRows = 6;

interface Props<Row> {
  name: string;
  /** In their default order. */
  rows?: Row[];
  rowKey: (row: Row) => string | undefined;
  /** By heading. The column "Actions" is neither sorted nor searched. */
  columns: Record<string, Column<Row>>;
  empty: ReactNode;
  perPage?: number;
  /** Set to false if the page has its own search field. */
  filter?: boolean;
  /** For short values: at phone width, they share lines. */
  compact?: boolean;
  /** For one page of rows that the server sorts. `keys` maps headings to values of `order`; "-KEY" descends. */
  server?: { keys: Record<string, string>; order: string; onOrder: (order: string) => void };
}

/** A table with sorting, filtering and paging. At phone width, each row becomes a list of labelled values. */
export function DataTable<Row>({
  name,
  rows = [],
  rowKey,
  columns,
  empty,
  perPage = pageSize,
  compact,
  server,
  filter = !server,
}: Props<Row>) {
  const [wanted, setOffset] = useState(0);
  const [search, setSearch] = useState("");
  const [ownOrder, setOwnOrder] = useState("");
  if (rows.length === 0) return <Hint>{empty}</Hint>;

  const data = Object.entries(columns).filter(([heading]) => heading !== "Actions");
  const { keys, order, onOrder } = server ?? {
    keys: Object.fromEntries(data.map(([heading]) => [heading, heading])),
    order: ownOrder,
    onOrder: setOwnOrder,
  };
  const sortOf = (key?: string): Sort | undefined =>
    order === key ? "ascending" : order === `-${key}` ? "descending" : undefined;
  const sortBy = (key = "") => {
    onOrder({ none: key, ascending: `-${key}`, descending: "" }[sortOf(key) ?? "none"]);
    setOffset(0);
  };

  const matching = filterRows(
    rows,
    data.map(([, column]) => column),
    search,
  );
  const sorted = !server && data.find(([heading]) => sortOf(heading));
  const shown = sorted ? sortRows(matching, sorted[1], sortOf(sorted[0])) : matching;
  const offset = wanted < shown.length ? wanted : 0;
  const many = rows.length >= manyRows;
  return (
    <>
      {filter && (many || search) && (
        <Group gap="xs">
          <TextInput
            size="xs"
            type="search"
            aria-label={`Filter rows: ${name}`}
            placeholder="Filter"
            value={search}
            onChange={(event) => {
              setSearch(event.target.value);
              setOffset(0);
            }}
          />
          <div aria-live="polite">
            {search && (
              <Hint>
                {shown.length} of {rows.length} rows match
              </Hint>
            )}
          </div>
        </Group>
      )}
      <div className="scroll" role="group" aria-label={name} tabIndex={0}>
        <Table className={`data ${many || order ? "" : "few"} ${compact ? "compact" : ""}`}>
          <Table.Thead>
            <Table.Tr>
              {Object.keys(columns).map((heading) => (
                <Table.Th key={heading} c="dimmed" fz="xs" scope="col" aria-sort={sortOf(keys[heading])}>
                  {keys[heading] && (rows.length > 1 || order) ? (
                    <button type="button" onClick={() => sortBy(keys[heading])}>
                      <VisuallyHidden>Sort by </VisuallyHidden>
                      {heading}
                    </button>
                  ) : (
                    heading
                  )}
                </Table.Th>
              ))}
            </Table.Tr>
          </Table.Thead>
          <Table.Tbody>
            {shown.slice(offset, offset + perPage).map((row) => (
              <Table.Tr key={rowKey(row)}>
                {Object.entries(columns).map(([heading, column]) => (
                  <Table.Td key={heading} data-label={heading}>
                    <div>{cellOf(column, row)}</div>
                  </Table.Td>
                ))}
              </Table.Tr>
            ))}
          </Table.Tbody>
        </Table>
      </div>
      <Pager offset={offset} total={shown.length} perPage={perPage} onChange={setOffset} />
    </>
  );
}

export function Pager({
  offset,
  total,
  perPage = pageSize,
  onChange,
}: {
  offset: number;
  total: number;
  perPage?: number;
  onChange: (offset: number) => void;
}) {
  if (offset === 0 && total <= perPage) return null;
  return (
    <Group justify="end" gap="xs">
      <Hint>
        {offset + 1}–{Math.min(offset + perPage, total)} of {total}
      </Hint>
      <Button
        size="xs"
        variant="default"
        disabled={offset === 0}
        onClick={() => onChange(Math.max(offset - perPage, 0))}
      >
        Previous
      </Button>
      <Button
        size="xs"
        variant="default"
        disabled={offset + perPage >= total}
        onClick={() => onChange(offset + perPage)}
      >
        Next
      </Button>
    </Group>
  );
}
