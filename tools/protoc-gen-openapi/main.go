// Command protoc-gen-openapi is a protoc plugin that writes one OpenAPI 3.1
// document for the whole API. It runs protoc-gen-openapiv3, which knows the
// mapping but lacks two things we need: it names JSON fields in lowerCamelCase
// only (our gateway answers with the names in the .proto files), and it writes
// one document per file. So the field names are set before, and
// openapiv3-merge and our own title are applied after.
//
// It must run with the tools module as working directory, since it finds both
// programs with `go tool`.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

// document is an OpenAPI document in the order we write its parts.
type document struct {
	OpenAPI    string          `json:"openapi"`
	Info       info            `json:"info"`
	Tags       json.RawMessage `json:"tags,omitempty"`
	Paths      json.RawMessage `json:"paths,omitempty"`
	Components json.RawMessage `json:"components,omitempty"`
}

type info struct {
	Title       string `json:"title"`
	Description string `json:"description"`
	Version     string `json:"version"`
}

func main() {
	if err := run(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "protoc-gen-openapi:", err)
		os.Exit(1)
	}
}

// run answers the plugin request on in with a plugin response on out.
func run(in io.Reader, out io.Writer) error {
	raw, err := io.ReadAll(in)
	if err != nil {
		return fmt.Errorf("read request: %w", err)
	}
	var req pluginpb.CodeGeneratorRequest
	if err := proto.Unmarshal(raw, &req); err != nil {
		return fmt.Errorf("decode request: %w", err)
	}
	for _, f := range req.ProtoFile {
		useProtoNames(f.MessageType)
	}
	resp, err := generate(&req)
	if err != nil {
		return err
	}
	if resp.Error == nil && len(resp.File) > 0 {
		merged, err := merge(resp.File)
		if err != nil {
			return err
		}
		resp.File = []*pluginpb.CodeGeneratorResponse_File{{
			Name:    proto.String("openapi.json"),
			Content: proto.String(merged),
		}}
	}
	raw, err = proto.Marshal(resp)
	if err != nil {
		return fmt.Errorf("encode response: %w", err)
	}
	_, err = out.Write(raw)
	return err
}

// useProtoNames makes the JSON name of every field its name in the .proto.
func useProtoNames(messages []*descriptorpb.DescriptorProto) {
	for _, m := range messages {
		for _, f := range m.Field {
			f.JsonName = f.Name
		}
		useProtoNames(m.NestedType)
	}
}

// generate asks protoc-gen-openapiv3 for one document per .proto file.
func generate(req *pluginpb.CodeGeneratorRequest) (*pluginpb.CodeGeneratorResponse, error) {
	raw, err := proto.Marshal(req)
	if err != nil {
		return nil, fmt.Errorf("encode request: %w", err)
	}
	answer, err := goTool(bytes.NewReader(raw), "protoc-gen-openapiv3")
	if err != nil {
		return nil, err
	}
	var resp pluginpb.CodeGeneratorResponse
	if err := proto.Unmarshal(answer, &resp); err != nil {
		return nil, fmt.Errorf("decode response of protoc-gen-openapiv3: %w", err)
	}
	return &resp, nil
}

// merge makes one document of several, in the order they came.
func merge(files []*pluginpb.CodeGeneratorResponse_File) (_ string, err error) {
	dir, err := os.MkdirTemp("", "openapi")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	args := []string{"openapiv3-merge"}
	for i, f := range files {
		name := filepath.Join(dir, fmt.Sprintf("%04d.json", i))
		if err := os.WriteFile(name, []byte(f.GetContent()), 0o600); err != nil {
			return "", err
		}
		args = append(args, name)
	}
	raw, err := goTool(nil, args...)
	if err != nil {
		return "", err
	}
	// Unknown parts (servers, security, ...) are refused, not dropped: they
	// appear only once a .proto asks for them, and then belong in document.
	var doc document
	dec := json.NewDecoder(bytes.NewReader(raw))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&doc); err != nil {
		return "", fmt.Errorf("decode merged document: %w", err)
	}
	doc.Info = info{
		Title: "Forestall",
		Description: "Predicts failures, prepares a standby in another environment and switches over to it. " +
			"Generated from api/proto; errors are google.rpc.Status.",
		Version: "v1",
	}
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	if err := enc.Encode(doc); err != nil {
		return "", fmt.Errorf("encode merged document: %w", err)
	}
	return text.String(), nil
}

// goTool runs a tool of the tools module and returns what it printed.
func goTool(in io.Reader, args ...string) ([]byte, error) {
	cmd := exec.Command("go", append([]string{"tool"}, args...)...)
	cmd.Stdin, cmd.Stderr = in, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go tool %s: %w", args[0], err)
	}
	return out, nil
}
