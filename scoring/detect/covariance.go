package detect

import "gonum.org/v1/gonum/mat"

// shape tracks the covariance of a stream of vectors, and returns each new vector's
// Mahalanobis distance with a ridge (Ledoit and Wolf 2004). That detects both outliers and
// broken correlations. The factorization is recomputed rarely, and a step costs d*d
// multiplications.
type shape struct {
	mean    []float32
	square  []float32 // row-major: the covariance on and above the diagonal, and the Cholesky factor below it
	pivot   []float32 // diagonal of the Cholesky factor of covariance + ridge; its first is 0 until the first fit
	n, next int
	centred []float32 // of the newest vector
	solved  []float32
}

// ridge is what is added to each variance, as a share of the mean variance.
const ridge = 0.1

func newShape(d int) *shape {
	return &shape{mean: make([]float32, d), square: make([]float32, d*d), pivot: make([]float32, d), centred: make([]float32, d), solved: make([]float32, d), next: 48}
}

// observe returns the squared distance of y, 0 before the first fit, and learns y.
func (s *shape) observe(y []float64) float64 {
	d := len(s.mean)
	for i := range d {
		s.centred[i] = float32(y[i]) - s.mean[i]
	}
	distance := 0.0
	if s.fitted() {
		for i := range d { // forward substitution
			v := s.centred[i]
			for j, l := range s.square[i*d : i*d+i] {
				v -= l * s.solved[j]
			}
			s.solved[i] = v / s.pivot[i]
			distance += float64(s.solved[i]) * float64(s.solved[i])
		}
	}
	s.n++
	a := max(1/float32(s.n), 1.0/memory)
	for i := range d {
		s.mean[i] += a * s.centred[i]
		part, row := a*s.centred[i], s.square[i*d:i*d+d]
		for j := i; j < d; j++ {
			row[j] += part*s.centred[j] - a*row[j]
		}
	}
	if s.n == s.next {
		s.next += min(max(s.n/3, 32), 2000)
		s.fit()
	}
	return distance
}

func (s *shape) fitted() bool { return s.pivot[0] > 0 }

func (s *shape) fit() {
	d := len(s.mean)
	total := 0.0
	for i := range d {
		total += float64(s.square[i*d+i])
	}
	sym := mat.NewSymDense(d, nil)
	for i := range d {
		for j := i; j < d; j++ {
			sym.SetSym(i, j, float64(s.square[i*d+j]))
		}
		sym.SetSym(i, i, float64(s.square[i*d+i])+ridge*total/float64(d)+1e-9)
	}
	var c mat.Cholesky
	if !c.Factorize(sym) { // keep the previous factor
		return
	}
	var l mat.TriDense
	c.LTo(&l)
	for i := range d {
		for j := range i {
			s.square[i*d+j] = float32(l.At(i, j))
		}
		s.pivot[i] = float32(l.At(i, i))
	}
}
