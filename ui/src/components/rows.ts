// Sorting and filtering of table rows by the content of their cells.
import { isValidElement, type ReactNode } from "react";
import { clock, parseQuantity } from "../format";
import { GroupLink, NodeLink, NodeLinks, Status, statusLabel, statusRank, Time } from "./basics";
import { Reason } from "./Reason";

type Cell<Row> = (row: Row) => ReactNode;

/**
 * A cell renderer, which must not call hooks. Text, quantities, children and the components that
 * `contentOf` lists are sorted and searched as they are. Any other component needs a `value`.
 */
export type Column<Row> = Cell<Row> | { cell: Cell<Row>; value: (row: Row) => string | number | undefined };

export type Sort = "ascending" | "descending";

export const cellOf = <Row>(column: Column<Row>, row: Row) => ("cell" in column ? column.cell(row) : column(row));

interface Content {
  text: string;
  rank?: number;
}

interface CellProps {
  children?: ReactNode;
  of?: string;
  at?: string;
  id?: string;
  ids?: string[];
  text?: string;
}

/** Reads a cell without rendering it, since only one page of rows is rendered. */
function contentOf(node: ReactNode): Content {
  if (typeof node === "number") return { text: String(node), rank: node };
  if (typeof node === "string") return { text: node.trim(), rank: parseQuantity(node) };
  if (Array.isArray(node)) {
    const parts = node.map(contentOf).filter((part) => part.text);
    return { text: parts.map((part) => part.text).join(" "), rank: parts[0]?.rank };
  }
  if (!isValidElement<CellProps>(node)) return { text: "" };
  const { children, of = "", at = "", id = "", ids = [], text = "" } = node.props;
  switch (node.type) {
    case Status:
      return { text: statusLabel(of), rank: statusRank(of) };
    case Time:
      return { text: clock(at), rank: Date.parse(at) };
    case GroupLink:
    case NodeLink:
      return { text: id };
    case NodeLinks:
      return { text: ids.join(", ") };
    case Reason:
      return { text };
    default:
      return contentOf(children);
  }
}

const read = <Row>(column: Column<Row>, row: Row) => contentOf("value" in column ? column.value(row) : column(row));

/** Returns the rows that contain every word of the search. */
export function filterRows<Row>(rows: Row[], columns: Column<Row>[], search: string): Row[] {
  const words = search.toLowerCase().match(/\S+/g);
  if (!words) return rows;
  const textOf = (column: Column<Row>, row: Row) => {
    const value = "value" in column && column.value(row);
    return typeof value === "string" ? value : contentOf(cellOf(column, row)).text;
  };
  return rows.filter((row) => {
    const text = columns
      .map((column) => textOf(column, row))
      .join(" ")
      .toLowerCase();
    return words.every((word) => text.includes(word));
  });
}

const collator = new Intl.Collator("en", { numeric: true });

/** In both directions, values come before plain text such as "None", and empty cells come last. */
export function sortRows<Row>(rows: Row[], column: Column<Row>, sort?: Sort): Row[] {
  const sign = sort === "descending" ? -1 : 1;
  const kind = ({ text, rank }: Content) => (!text ? 2 : rank === undefined ? 1 : 0);
  return rows
    .map((row) => ({ row, ...read(column, row) }))
    .sort((a, b) => kind(a) - kind(b) || sign * ((a.rank ?? 0) - (b.rank ?? 0) || collator.compare(a.text, b.text)))
    .map(({ row }) => row);
}
