import { Anchor, Button, Code, Group, Modal, SegmentedControl, Stack, Text, Textarea } from "@mantine/core";
import { useWindowEvent } from "@mantine/hooks";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useEffect, useRef, useState } from "react";
import { Link, useLocation } from "wouter";
import { isMap, parseDocument, type Document } from "yaml";
import { api, ApiError, call, hasStatus, type Message } from "../api/client";
import { once, useHasRole } from "../api/queries";
import { Hint, Loaded, Notice, Page, Panel, useParam } from "../components/basics";
import { PullProgress, useRetryWhilePulling } from "../components/Pulling";
import { DraftContext } from "./fields";
import { GroupForm } from "./GroupForm";
import { focusField, lineOf, selectLine } from "./locate";
import { Diff, Review } from "./Review";

type Stored = Message<"GetGroupDocumentResponse">;

const template = "schema: forestall.group/v1\nkind: service\ndriver: process\nwriter_policy: multi\n";

const getDocument = (id: string) => call(api.GET("/v1/groups/{id}/document", { params: { path: { id } } }));

const useStored = (id: string | undefined, purpose: string) =>
  useQuery({
    ...once,
    queryKey: ["document", id, purpose],
    queryFn: (): Promise<Stored> | Stored => (id ? getDocument(id) : {}),
  });

export default function EditorPage({ id }: { id?: string }) {
  const query = useStored(id, "edit");
  const mayEdit = useHasRole("operator");
  return (
    <Loaded query={query}>
      {(stored) =>
        mayEdit ? (
          <Editor id={id} initial={stored} />
        ) : (
          <Page title={id ?? "New group"}>
            <Panel title="Group spec">
              <Hint>Editing requires the operator role.</Hint>
              <Code block className="diff">
                {stored.yaml}
              </Code>
            </Panel>
          </Page>
        )
      }
    </Loaded>
  );
}

function nameError(description: string) {
  return new ApiError(400, { message: description, details: [{ field_violations: [{ field: "id", description }] }] });
}

function Editor({ id, initial }: { id?: string; initial: Stored }) {
  const [, navigate] = useLocation();
  const [view, setView] = useParam("view");
  const textarea = useRef<HTMLTextAreaElement>(null);
  const [base, setBase] = useState(initial);
  const [text, setText] = useState(initial.yaml ?? template);
  useWindowEvent("beforeunload", (event) => text !== (base.yaml ?? template) && event.preventDefault());

  const put = async (spec: Message<"GroupSpec">, options: { validate_only?: boolean; request_id?: string }) => {
    const name = spec.id ?? "";
    if (id && name !== id) throw nameError(`a group cannot be renamed; use ${id}`);
    if (!id && (await exists(name)))
      throw nameError("a group with this name exists; use another name, or edit that group");
    return call(
      api.PUT("/v1/groups/{spec.id}", {
        params: { path: { "spec.id": name } },
        body: { spec, etag: base.etag, ...options },
      }),
    );
  };
  const review = useMutation({
    mutationFn: async () => {
      const { spec = {}, yaml = "" } = await call(api.POST("/v1/group-documents:parse", { body: { yaml: text } }));
      return { spec, yaml, requestId: crypto.randomUUID(), dryRun: await put(spec, { validate_only: true }) };
    },
    onError: () => scrollTo(0, 0),
  });
  const apply = useMutation({
    ...useRetryWhilePulling(review.isSuccess),
    mutationFn: ({ spec, requestId }: { spec: Message<"GroupSpec">; requestId: string }) =>
      put(spec, { request_id: requestId }),
    onSuccess: (_, { spec }) => navigate(`/groups/${spec.id}`),
    onError: () => {
      review.reset();
      scrollTo(0, 0);
    },
  });
  const reset = () => {
    review.reset();
    apply.reset();
  };

  const error = review.error ?? apply.error;
  const errors = error instanceof ApiError ? error.fields : [];
  const document = parseDocument(text);
  const parses = document.errors.length === 0 && isMap(document.contents);
  const showForm = view !== "yaml" && parses;
  const edit = (change: (next: Document) => void) => {
    change(document);
    setText(document.toString({ lineWidth: 0 }));
  };

  // A remedy links to a field. If the form lacks it, the YAML view opens there.
  const [field] = useParam("field");
  const located = useRef(!field);
  useEffect(() => {
    if (located.current) return;
    if (!showForm) selectLine(textarea.current, lineOf(text, field));
    else if (!focusField(field)) return setView("yaml");
    located.current = true;
  });

  return (
    <Page
      title={id ? `Edit ${id}` : "New group"}
      actions={
        <SegmentedControl
          size="xs"
          aria-label="Editor"
          data={[
            { value: "form", label: "Form", disabled: !parses },
            { value: "yaml", label: "YAML" },
          ]}
          value={showForm ? "form" : "yaml"}
          onChange={setView}
        />
      }
    >
      {error instanceof ApiError && error.reason === "CONFLICT" ? (
        <Conflict
          id={id}
          base={base}
          onResolve={(stored, discard) => {
            setBase(stored);
            if (discard) setText(stored.yaml ?? "");
            reset();
          }}
        />
      ) : (
        error && (
          <Notice tone="bad" title={errors.length > 0 ? "The spec has errors" : "The request failed"}>
            {errors.length === 0
              ? error.message
              : errors.map((e, i) => (
                  <Text key={i}>
                    {!showForm && e.line && (
                      <>
                        <Anchor
                          component="button"
                          inherit
                          c="inherit"
                          underline="always"
                          onClick={() => selectLine(textarea.current, e.line)}
                        >
                          Line {e.line}
                        </Anchor>
                        {": "}
                      </>
                    )}
                    <b>{e.field}</b>: {e.description}
                  </Text>
                ))}
          </Notice>
        )
      )}
      {showForm ? (
        <DraftContext value={{ document, errors, edit }}>
          <GroupForm exists={!!id} />
        </DraftContext>
      ) : (
        <Textarea
          ref={textarea}
          label="Group spec"
          description={`${field && `Set ${field} here. `}The same format as forestall group apply. Comments are not stored.`}
          rows={28}
          spellCheck={false}
          classNames={{ input: "code" }}
          error={document.errors[0]?.message}
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      )}
      <Group>
        <Button
          loading={review.isPending}
          onClick={() => {
            reset();
            review.mutate();
          }}
        >
          Review changes
        </Button>
        <Button variant="default" component={Link} href={id ? `/groups/${id}` : "/"}>
          Discard
        </Button>
        {showForm && <Hint>The YAML view has every other setting.</Hint>}
      </Group>
      <Modal opened={review.isSuccess} onClose={reset} title={<b>Review {review.data?.spec.id}</b>}>
        {review.data && (
          <Stack>
            <Review before={base.yaml ?? ""} after={review.data.yaml} dryRun={review.data.dryRun} />
            <PullProgress of={apply} />
            <Group justify="end">
              <Button variant="default" onClick={reset}>
                Back
              </Button>
              <Button loading={apply.isPending} onClick={() => apply.mutate(review.data)}>
                Apply
              </Button>
            </Group>
          </Stack>
        )}
      </Modal>
    </Page>
  );
}

async function exists(id: string): Promise<boolean> {
  try {
    await getDocument(id);
    return true;
  } catch (error) {
    if (hasStatus(error, 404)) return false;
    throw error;
  }
}

function Conflict({
  id,
  base,
  onResolve,
}: {
  id?: string;
  base: Stored;
  onResolve: (stored: Stored, discard: boolean) => void;
}) {
  const query = useStored(id, "conflict");
  return (
    <Panel title="This group changed while you were editing">
      <Notice tone="bad">Your draft was not applied. It does not contain the following changes.</Notice>
      <Loaded query={query}>
        {(stored) => (
          <>
            <Diff before={base.yaml ?? ""} after={stored.yaml ?? ""} />
            <Group>
              <Button size="xs" onClick={() => onResolve(stored, true)}>
                Load the current spec
              </Button>
              <Button size="xs" variant="default" onClick={() => onResolve(stored, false)}>
                Keep my draft
              </Button>
            </Group>
          </>
        )}
      </Loaded>
    </Panel>
  );
}
