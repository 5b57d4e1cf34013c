package detect

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// stateVersion returns the format version, the first byte that Save writes, for a Vector with
// the given number of metrics. A Vector stored in another version is retrained.
func stateVersion(metrics int) byte {
	if metrics == 1 {
		return 3
	}
	return 2
}

// Save appends v's state to b. It takes about 0.8 KiB per metric and 8 bytes per pair
// of metrics.
func (v *Vector) Save(b []byte) []byte {
	s := state{b: append(b, stateVersion(len(v.metrics)))}
	v.visit(&s)
	return s.b
}

// ErrVersion indicates that a baseline was saved in a different format version.
var ErrVersion = errors.New("the stored baseline is not in format version")

// LoadVector decodes a Vector with the given number of metrics, as written by Save,
// and returns the rest of b. It fails if the data is damaged or has another version.
func LoadVector(metrics int, b []byte) (*Vector, []byte, error) {
	if len(b) == 0 || b[0] != stateVersion(metrics) {
		return nil, nil, fmt.Errorf("%w %d", ErrVersion, stateVersion(metrics))
	}
	v := NewVector(metrics)
	s := state{b: b[1:], reads: true}
	v.visit(&s)
	return v, s.b, s.err
}

// state encodes or decodes the fields passed to it, so that one list of fields serves both
// directions.
type state struct {
	b     []byte
	reads bool
	err   error
}

var errState = errors.New("the stored baseline is damaged")

func (s *state) word(v uint64, size int) uint64 {
	var w [8]byte
	if !s.reads {
		binary.LittleEndian.PutUint64(w[:], v)
		s.b = append(s.b, w[:size]...)
		return v
	}
	if len(s.b) < size {
		s.b, s.err = nil, errState
		return 0
	}
	copy(w[:], s.b[:size])
	s.b = s.b[size:]
	return binary.LittleEndian.Uint64(w[:])
}

func (s *state) counts(all ...*int) {
	for _, p := range all {
		if *p = int(s.word(uint64(*p), 4)); *p > math.MaxInt32 {
			s.err = errState
		}
	}
}

func (s *state) flags(all ...*bool) {
	for _, p := range all {
		v := uint64(0)
		if *p {
			v = 1
		}
		*p = s.word(v, 1) == 1
	}
}

// most is the largest valid stored value. It far exceeds any metric, and its square is still
// finite.
const most = 1e100

func (s *state) floats(all ...*float64) {
	for _, p := range all {
		if *p = math.Float64frombits(s.word(math.Float64bits(*p), 8)); !(math.Abs(*p) <= most) {
			*p, s.err = 0, errState
		}
	}
}

// wide stores float32 values as float64, as earlier releases did.
func (s *state) wide(all ...*float32) {
	for _, p := range all {
		v := float64(*p)
		s.floats(&v)
		if *p = float32(v); !finite(float64(*p)) {
			*p, s.err = 0, errState
		}
	}
}

func (s *state) singles(all []float32) {
	for i := range all {
		if all[i] = math.Float32frombits(uint32(s.word(uint64(math.Float32bits(all[i])), 4))); !finite(float64(all[i])) {
			all[i], s.err = 0, errState
		}
	}
}

func (v *Vector) visit(s *state) {
	s.counts(&v.n)
	s.floats(&v.now, &v.highest)
	const novel = (len(signals) - 1) * len(smoothingFactors) // only a univariate Vector stores the novel signal
	s.singles(v.out[:novel])
	s.singles(v.out[Spike:Novelty])
	for i := range v.metrics {
		v.metrics[i].visit(s)
	}
	for i := range v.form {
		s.floats(&v.form[i])
	}
	v.shape.visit(s)
	v.apart.visit(s)
	v.peak.visit(s)
	if v.form != nil {
		s.singles(v.out[novel:Spike])
		s.singles(v.out[Novelty:])
		v.forms.visit(s)
		v.novel.visit(s)
	}
	for _, o := range v.out {
		if !(o >= 0 && o <= maxAnomalyScore) {
			s.err = errState
		}
	}
}

func (f *shapeNovelty) visit(s *state) {
	known := len(f.known)
	s.counts(&f.n, &known)
	if known > maxShapes {
		s.err = errState
		return
	}
	for i := range f.newest {
		s.floats(&f.newest[i])
	}
	s.floats(&f.low, &f.high)
	f.known = f.known[:known]
	for i := range f.known {
		s.singles(f.known[i][:])
	}
}

func (m *metric) visit(s *state) {
	n, rises := int(m.n), int(m.rises)
	again := n // unused slot: spike once had its own sample count
	s.counts(&n, &rises, &again)
	m.n, m.rises = int32(n), uint8(min(rises, math.MaxUint8))
	s.flags(&m.fell, &m.counter)
	s.floats(&m.raw, &m.value, &m.fast, &m.slow, &m.fastDev, &m.slowDev, &m.dayDev, &m.drift, &m.spike.mean, &m.spike.variance, &m.spike.low, &m.spike.high)
	s.singles(m.day[:])
	for i := range m.seen {
		m.seen[i] = uint8(min(s.word(uint64(m.seen[i]), 2), math.MaxUint8))
	}
	m.onset.visit(s)
	m.apart.visit(s)
}

func (t *tail) visit(s *state) {
	var scores [tailBins + 1]float32 // the bins, followed by their sum
	for k, n := range t.bins {
		scores[k] = float32(n) / parts
	}
	scores[tailBins] = float32(t.total) / parts
	s.singles(scores[:])
	*t = tail{}
	total := 0
	for k, v := range scores[:tailBins] {
		if !(v >= 0 && v <= memory*3/2) {
			s.err = errState
			return
		}
		t.bins[k] = uint16(v * parts)
		if total += int(t.bins[k]); t.bins[k] > 0 {
			t.top = uint16(k)
		}
	}
	if total > memory*parts*3/2 {
		s.err = errState
		return
	}
	t.total = uint16(total)
}

func (h *shape) visit(s *state) {
	s.counts(&h.n, &h.next)
	fitted := h.fitted()
	s.flags(&fitted)
	d := len(h.mean)
	for i := range d {
		s.wide(&h.mean[i])
		for j := i; j < d; j++ {
			s.wide(&h.square[i*d+j])
			switch {
			case fitted && i == j:
				s.wide(&h.pivot[i])
			case fitted:
				s.wide(&h.square[j*d+i])
			}
		}
		if fitted && !(h.pivot[i] > 0) {
			s.err = errState
		}
	}
}
