import { Button, Group, Modal, Stack, TextInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { createContext, use, useState, type ReactNode } from "react";
import { ApiError } from "../api/client";
import { queryClient, useHasRole, type Role } from "../api/queries";
import { Notice, useParam } from "../components/basics";
import { PullProgress, useRetryWhilePulling } from "../components/Pulling";

const Dialog = createContext({ name: "", close: () => {} });

const OpenAction = createContext<[string, (name: string) => void] | null>(null);

/**
 * Keeps the name of the open dialog in the URL, so that a link can open it. The names must be distinct.
 * The link's parameter "from" names the resource to act on, and lasts only as long as the dialog.
 */
export function LinkedActions({ children }: { children: ReactNode }) {
  const [open, setOpen] = useParam("action");
  const [, setFrom] = useParam("from");
  const change = (name: string) => {
    setFrom("");
    setOpen(name);
  };
  return <OpenAction value={[open, change]}>{children}</OpenAction>;
}

export interface TriggerProps {
  children: string;
  disabled: boolean;
  title?: string;
  onClick: () => void;
}

/** Replaces the default layout of an Action, which is a button and its dialog. */
export const ActionLayout = createContext<((trigger: TriggerProps, dialog: ReactNode) => ReactNode) | null>(null);

interface ActionProps {
  name: string;
  subject?: string;
  role?: Role;
  primary?: boolean;
  children: ReactNode;
}

/** A button that opens a dialog. It is disabled for users whose role the server would refuse. */
export function Action({ name, subject, role = "operator", primary, children }: ActionProps) {
  const own = useState("");
  const [open, setOpen] = use(OpenAction) ?? own;
  const allowed = useHasRole(role);
  const close = () => setOpen("");
  const layout = use(ActionLayout);
  const trigger = {
    children: name,
    disabled: !allowed,
    title: allowed ? undefined : `Requires the ${role} role`,
    onClick: () => setOpen(name),
  };
  const dialog = (
    <Modal
      opened={allowed && open === name}
      onClose={close}
      title={
        <b>
          {name}: {subject}
        </b>
      }
    >
      <Dialog value={{ name, close }}>{children}</Dialog>
    </Modal>
  );
  if (layout) return layout(trigger, dialog);
  return (
    <>
      <Button size="xs" variant={primary ? "filled" : "default"} {...trigger} />
      {dialog}
    </>
  );
}

interface ConfirmProps {
  run: (audit: { reason: string; request_id: string }) => Promise<unknown>;
  disabled?: boolean;
  /** For calls that record no reason. */
  withoutReason?: boolean;
  children: ReactNode;
}

/** The form inside an Action's dialog. It asks for a reason and makes the call. */
export function Confirm({ run, disabled, withoutReason, children }: ConfirmProps) {
  const { name, close } = use(Dialog);
  const [reason, setReason] = useState("");
  // A retry after a lost response reuses the request ID, so the action runs only once.
  const [requestId, setRequestId] = useState(() => crypto.randomUUID());
  const mutation = useMutation({
    ...useRetryWhilePulling(),
    mutationFn: () => run({ reason, request_id: requestId }),
    onSuccess: () => {
      close();
      void queryClient.invalidateQueries();
    },
    onError: (error) => {
      if (error instanceof ApiError && error.status >= 400 && error.status < 500) setRequestId(crypto.randomUUID());
    },
  });
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        mutation.mutate();
      }}
    >
      <Stack>
        {children}
        {!withoutReason && (
          <TextInput
            label="Reason"
            description="Recorded in the event log with your name."
            required
            data-autofocus
            value={reason}
            onChange={(event) => setReason(event.target.value)}
          />
        )}
        <PullProgress of={mutation} />
        {mutation.error && <Notice tone="bad">{mutation.error.message}</Notice>}
        <Group justify="end">
          <Button variant="default" onClick={close}>
            Back
          </Button>
          <Button type="submit" disabled={disabled} loading={mutation.isPending}>
            {name}
          </Button>
        </Group>
      </Stack>
    </form>
  );
}
