import { Button, Group, Table } from "@mantine/core";
import { useState, type ReactNode } from "react";
import { Hint } from "./basics";

export const pageSize = 25;

interface Props<Row> {
  name: string;
  rows?: Row[];
  rowKey: (row: Row) => string | undefined;
  /** Cell renderers by column heading. */
  columns: Record<string, (row: Row) => ReactNode>;
  empty: ReactNode;
}

export function DataTable<Row>({ name, rows = [], rowKey, columns, empty }: Props<Row>) {
  const [wanted, setOffset] = useState(0);
  const offset = wanted < rows.length ? wanted : 0;
  if (rows.length === 0) return <Hint>{empty}</Hint>;
  return (
    <>
      <div className="scroll" role="group" aria-label={name} tabIndex={0}>
        <Table miw={Object.keys(columns).length * 110}>
          <Table.Thead>
            <Table.Tr>
              {Object.keys(columns).map((heading) => (
                <Table.Th key={heading} c="dimmed" fz="xs">
                  {heading}
                </Table.Th>
              ))}
            </Table.Tr>
          </Table.Thead>
          <Table.Tbody>
            {rows.slice(offset, offset + pageSize).map((row) => (
              <Table.Tr key={rowKey(row)}>
                {Object.entries(columns).map(([heading, cell]) => (
                  <Table.Td key={heading}>{cell(row)}</Table.Td>
                ))}
              </Table.Tr>
            ))}
          </Table.Tbody>
        </Table>
      </div>
      <Pager offset={offset} total={rows.length} onChange={setOffset} />
    </>
  );
}

export function Pager({
  offset,
  total,
  onChange,
}: {
  offset: number;
  total: number;
  onChange: (offset: number) => void;
}) {
  if (offset === 0 && total <= pageSize) return null;
  return (
    <Group justify="end" gap="xs">
      <Hint>
        {offset + 1}–{Math.min(offset + pageSize, total)} of {total}
      </Hint>
      <Button
        size="xs"
        variant="default"
        disabled={offset === 0}
        onClick={() => onChange(Math.max(offset - pageSize, 0))}
      >
        Previous
      </Button>
      <Button
        size="xs"
        variant="default"
        disabled={offset + pageSize >= total}
        onClick={() => onChange(offset + pageSize)}
      >
        Next
      </Button>
    </Group>
  );
}
