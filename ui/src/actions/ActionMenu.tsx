import { Button, Menu } from "@mantine/core";
import { useRef, type ReactNode } from "react";
import { ActionLayout, type TriggerProps } from "./Action";

const item = (trigger: TriggerProps) => <Menu.Item {...trigger} />;
const redItem = (trigger: TriggerProps) => <Menu.Item c="var(--mantine-color-error)" {...trigger} />;
const dialogOnly = (_: TriggerProps, dialog: ReactNode) => dialog;

/**
 * Shows Actions as a menu. Their dialogs are rendered outside it, because they outlast it.
 * It must be inside LinkedActions, which connects each item to its dialog.
 */
export function ActionMenu({ children, destructive }: { children: ReactNode; destructive: ReactNode }) {
  const button = useRef<HTMLButtonElement>(null);
  // The library returns the focus after a delay, which would take it from the dialog.
  const returnFocus = () => button.current?.focus({ preventScroll: true });
  return (
    <>
      <Menu
        position="bottom-end"
        shadow="md"
        withInitialFocusPlaceholder={false}
        returnFocus={false}
        onClose={returnFocus}
      >
        <Menu.Target>
          <Button ref={button} size="xs" variant="default" rightSection={<span aria-hidden>▾</span>}>
            More
          </Button>
        </Menu.Target>
        <Menu.Dropdown>
          <ActionLayout value={item}>{children}</ActionLayout>
          <Menu.Divider />
          <ActionLayout value={redItem}>{destructive}</ActionLayout>
        </Menu.Dropdown>
      </Menu>
      <ActionLayout value={dialogOnly}>
        {children}
        {destructive}
      </ActionLayout>
    </>
  );
}
