package history

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
)

// format is the first byte of an encoded Series.
const format = 1

// header follows the format byte. The restarts and the buckets of each tier follow it. All
// numbers are little-endian.
type header struct {
	Newest   int64
	Restarts uint16
	Tiers    [len(resolutions)]struct {
		First   int64
		Buckets uint16
	}
}

// MarshalBinary encodes s in at most 42 kB.
func (s *Series) MarshalBinary() ([]byte, error) {
	h := header{Newest: s.newest, Restarts: uint16(len(s.restarts))}
	parts := []any{&h, s.restarts}
	for i, t := range s.tiers {
		h.Tiers[i].First, h.Tiers[i].Buckets = t.first, uint16(len(t.buckets))
		parts = append(parts, t.buckets)
	}
	out := bytes.NewBuffer([]byte{format})
	for _, part := range parts {
		if err := binary.Write(out, binary.LittleEndian, part); err != nil {
			return nil, err
		}
	}
	return out.Bytes(), nil
}

// UnmarshalBinary decodes the output of MarshalBinary. After an error, s is unchanged.
func (s *Series) UnmarshalBinary(data []byte) error {
	if len(data) == 0 || data[0] != format {
		return errors.New("unknown history format")
	}
	in := bytes.NewReader(data[1:])
	var h header
	err := binary.Read(in, binary.LittleEndian, &h)
	read := Series{newest: h.Newest, restarts: make([]int64, h.Restarts)}
	err = errors.Join(err, binary.Read(in, binary.LittleEndian, read.restarts))
	valid := h.Newest >= 0 && h.Newest < math.MaxInt64/2 && h.Restarts <= maxRestarts && slices.IsSorted(read.restarts)
	for i, res := range resolutions {
		t := tier{first: h.Tiers[i].First, buckets: make([]Range, h.Tiers[i].Buckets)}
		err = errors.Join(err, binary.Read(in, binary.LittleEndian, t.buckets))
		valid = valid && int64(len(t.buckets)) <= res.span/res.width && !slices.ContainsFunc(t.buckets, invalid) &&
			(len(t.buckets) == 0 || t.first >= 0 && t.first <= h.Newest/res.width && t.end() <= h.Newest/res.width+1)
		read.tiers[i] = t
	}
	switch {
	case err != nil:
		return fmt.Errorf("truncated history: %w", err)
	case !valid || in.Len() > 0:
		return errors.New("invalid history")
	}
	*s = read
	return nil
}

func invalid(r Range) bool {
	return r != empty && !(r.Known() && r.Low >= -math.MaxFloat32 && r.High <= math.MaxFloat32)
}
