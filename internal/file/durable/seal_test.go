package durable

import (
	"bytes"
	"encoding/json"
	"errors"
	"testing"
)

func TestChecksumDetectsEveryBitFlipAndKeepsJSONValid(t *testing.T) {
	const text = `{"epoch": 12}`
	sealed := Seal([]byte(text))
	if b, err := Unseal(sealed); err != nil || string(b) != text {
		t.Errorf("read back %q, %v", b, err)
	}
	var v struct{ Epoch int }
	if err := json.Unmarshal(sealed, &v); err != nil || v.Epoch != 12 {
		t.Errorf("as JSON: %+v, %v", v, err)
	}
	if b, err := Unseal([]byte(text)); err != nil || string(b) != text {
		t.Errorf("without a checksum: %q, %v", b, err)
	}
	for bit := range 8 * len(sealed) {
		sealed[bit/8] ^= 1 << (bit % 8)
		if b, err := Unseal(sealed); !errors.Is(err, ErrDamaged) {
			t.Errorf("bit %d: %q, %v", bit, b, err)
		}
		sealed[bit/8] ^= 1 << (bit % 8)
	}
}

func FuzzUnsealReturnsOnlyVerifiedOrUnchangedData(f *testing.F) {
	f.Add(Seal([]byte(`{"epoch": 12}`)))
	f.Add(Seal(nil))
	f.Add([]byte("[]\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := Unseal(data)
		if err == nil && !bytes.Equal(got, data) && !bytes.Equal(Seal(got), data) {
			t.Errorf("%q became %q", data, got)
		}
	})
}
