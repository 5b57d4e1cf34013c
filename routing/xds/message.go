package xds

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
)

// Messages are encoded and decoded by hand, with the field numbers of Envoy's .proto files.
// Linking the generated code would double the memory of each agent and guardian
// (docs/adr/0002). Tests verify the encoding against the generated code.

// message encodes an embedded message with the given fields.
func message(number protowire.Number, fields ...[]byte) []byte {
	var all []byte
	for _, f := range fields {
		all = append(all, f...)
	}
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), all)
}

func text(number protowire.Number, s string) []byte { return message(number, []byte(s)) }

func count(number protowire.Number, n uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(nil, number, protowire.VarintType), n)
}

// packed encodes a field of type google.protobuf.Any.
func packed(number protowire.Number, url string, fields ...[]byte) []byte {
	return message(number, text(1, url), message(2, fields...))
}

// request is a DiscoveryRequest or a DeltaDiscoveryRequest.
type request struct {
	node        string // node ID; set only in a stream's first request
	url         string // resource type URL
	nonce       string // nonce of the response being acknowledged, if any
	refusal     string // why the client rejected that response; empty if it accepted it
	names       []string
	unsubscribe []string          // delta only: names that are no longer wanted
	versions    map[string]string // delta only: resource versions from an earlier stream
}

// fields calls f for each length-delimited field of a message.
func fields(data []byte, f func(number protowire.Number, value []byte) error) error {
	for len(data) > 0 {
		number, kind, n := protowire.ConsumeTag(data)
		if n < 0 {
			return protowire.ParseError(n)
		}
		data = data[n:]
		if kind != protowire.BytesType {
			if n = protowire.ConsumeFieldValue(number, kind, data); n < 0 {
				return protowire.ParseError(n)
			}
			data = data[n:]
			continue
		}
		value, n := protowire.ConsumeBytes(data)
		if n < 0 {
			return protowire.ParseError(n)
		}
		data = data[n:]
		if err := f(number, value); err != nil {
			return err
		}
	}
	return nil
}

// pick returns one string field of a message.
func pick(data []byte, which protowire.Number) (s string, err error) {
	err = fields(data, func(number protowire.Number, value []byte) error {
		if number == which {
			s = string(value)
		}
		return nil
	})
	return s, err
}

// readRequest reads a DiscoveryRequest.
func readRequest(data []byte) (r request, err error) {
	err = fields(data, func(number protowire.Number, value []byte) (err error) {
		switch number {
		case 2:
			r.node, err = pick(value, 1)
		case 3:
			r.names = append(r.names, string(value))
		case 4:
			r.url = string(value)
		case 5:
			r.nonce = string(value)
		case 6:
			r.refusal, err = refusal(value)
		}
		return err
	})
	return r, err
}

// readDelta reads a DeltaDiscoveryRequest.
func readDelta(data []byte) (r request, err error) {
	r.versions = map[string]string{}
	err = fields(data, func(number protowire.Number, value []byte) (err error) {
		switch number {
		case 1:
			r.node, err = pick(value, 1)
		case 2:
			r.url = string(value)
		case 3:
			r.names = append(r.names, string(value))
		case 4:
			r.unsubscribe = append(r.unsubscribe, string(value))
		case 5:
			var name, version string
			if name, err = pick(value, 1); err == nil {
				version, err = pick(value, 2)
			}
			r.versions[name] = version
		case 6:
			r.nonce = string(value)
		case 7:
			r.refusal, err = refusal(value)
		}
		return err
	})
	return r, err
}

// refusal returns the message of a google.rpc.Status.
func refusal(status []byte) (string, error) {
	why, err := pick(status, 2)
	if err == nil && why == "" {
		why = "no reason given"
	}
	return why, err
}

// codec passes raw bytes through without encoding.
type codec struct{}

func (codec) Name() string { return "proto" }

func (codec) Marshal(v any) ([]byte, error) {
	m, ok := v.(*[]byte)
	if !ok {
		return nil, fmt.Errorf("unsupported xDS message type %T", v)
	}
	return *m, nil
}

func (codec) Unmarshal(data []byte, v any) error {
	m, ok := v.(*[]byte)
	if !ok {
		return fmt.Errorf("unsupported xDS message type %T", v)
	}
	*m = append([]byte(nil), data...)
	return nil
}
