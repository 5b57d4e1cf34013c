package hazard

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
)

// Table holds labelled training rows. Missing values are NaN.
type Table struct {
	X     [][]float32 // [column][row]
	Y     []float32   // the outcome: 0 or 1, or a number for Squared
	W     []float32   // non-negative row weights; nil means 1 for all
	Names []string    // column names
}

// Loss selects the loss function to minimize.
type Loss uint8

const (
	Logistic Loss = iota // the margin is the log odds that Y is 1
	Squared              // the margin is the expected value of Y
)

// Options configures [Fit]. Trees, Leaves and Rate are required. Zero disables the
// others.
type Options struct {
	Trees, Leaves int     // number of trees, and maximum leaves per tree (at least 2)
	MinRows       int     // minimum rows per leaf
	Rate          float64 // learning rate, in (0, 1]
	L2            float64 // L2 regularization of leaf values
	Columns, Rows float64 // fractions sampled for each tree; 0 uses all
	Seed          uint64
	Loss          Loss
}

func (t Table) check(o Options) error {
	n := len(t.Y)
	switch {
	case n == 0 || len(t.X) == 0:
		return errors.New("no rows or no columns")
	case len(t.Names) != len(t.X) || len(t.X) > math.MaxUint16/2:
		return fmt.Errorf("%d names for %d columns", len(t.Names), len(t.X))
	case t.W != nil && len(t.W) != n:
		return fmt.Errorf("%d weights for %d rows", len(t.W), n)
	case o.Trees < 1 || o.Leaves < 2 || !(o.Rate > 0 && o.Rate <= 1) || !(o.L2 >= 0):
		return fmt.Errorf("invalid options: %d trees, %d leaves, rate %v, L2 %v", o.Trees, o.Leaves, o.Rate, o.L2)
	}
	for c, col := range t.X {
		if len(col) != n {
			return fmt.Errorf("column %s: %d values for %d rows", t.Names[c], len(col), n)
		}
		for i, v := range col {
			if math.IsInf(float64(v), 0) {
				return fmt.Errorf("column %s, row %d: %v", t.Names[c], i, v)
			}
		}
	}
	weight, sum := 0.0, 0.0
	for i, y := range t.Y {
		w := t.w(i)
		if !(w >= 0) || !finite(w) || !finite(float64(y)) || o.Loss == Logistic && y != 0 && y != 1 {
			return fmt.Errorf("row %d: outcome %v, weight %v", i, y, w)
		}
		weight += w
		sum += w * float64(y)
	}
	if weight == 0 || o.Loss == Logistic && (sum == 0 || sum == weight) {
		return errors.New("the total weight is zero, or only one outcome has weight")
	}
	return nil
}

func (t Table) w(i int) float64 {
	if t.W == nil {
		return 1
	}
	return float64(t.W[i])
}

// cell holds the totals of a bin or node: the first and second derivatives of the loss, and
// the row count.
type cell struct{ g, h, n float64 }

func (a cell) plus(b cell) cell  { return cell{a.g + b.g, a.h + b.h, a.n + b.n} }
func (a cell) minus(b cell) cell { return cell{a.g - b.g, a.h - b.h, a.n - b.n} }

// node is a node of the tree being grown. Its rows are rows[from:to].
type node struct {
	from, to    int
	sum         cell
	hist        []cell
	gain        float64 // gain of the best split; 0 if no split helps
	column      int
	bin         uint8 // the last that goes left
	missingLeft bool
	left, right int // 0: a leaf
	value       float64
}

type fitter struct {
	Table
	Options
	code    [][]uint8   // bin of each value, [column][row]; 0: missing
	split   [][]float32 // for each column, the threshold between bin k+1 and the next
	start   []int       // of each column's bins in a histogram
	used    []int       // the columns drawn for this tree
	margin  []float64
	g, h    []float64
	rows    []int32 // drawn for this tree, by node
	scratch []int32
	hists   [][]cell // one for each leaf
	nodes   []node
}

// Fit trains a forest on t. It returns an error if t or o is invalid.
func Fit(t Table, o Options) (Forest, error) {
	if err := t.check(o); err != nil {
		return Forest{}, fmt.Errorf("fit: %w", err)
	}
	n := len(t.Y)
	f := fitter{
		Table: t, Options: o, margin: make([]float64, n), g: make([]float64, n), h: make([]float64, n),
		scratch: make([]int32, n), hists: make([][]cell, o.Leaves),
	}
	f.bin()
	forest := Forest{Names: slices.Clone(t.Names), Bias: f.base()}
	for i := range f.margin {
		f.margin[i] = forest.Bias
	}
	draw := rand.New(rand.NewPCG(o.Seed, 1))
	for range o.Trees {
		f.derive()
		f.draw(draw)
		f.grow()
		f.settle()
		forest.Bias += f.nodes[0].value
		forest.Roots = append(forest.Roots, int32(len(forest.Value)))
		f.emit(&forest, 0)
		for i := range f.margin {
			f.margin[i] += f.nodes[f.leaf(i)].value
		}
	}
	return forest, nil
}

// bin sorts each column's values into at most 255 bins with about equally many rows.
func (f *fitter) bin() {
	const most = 255
	f.start = make([]int, len(f.X)+1)
	for c, col := range f.X {
		sorted := make([]float32, 0, len(col))
		for _, v := range col {
			if v == v {
				sorted = append(sorted, v)
			}
		}
		slices.Sort(sorted)
		var split []float32
		in, left := 0, len(sorted)
		for i := 1; i < len(sorted); i++ {
			in++
			if sorted[i] != sorted[i-1] && in*(most-len(split)) >= left && len(split) < most-1 {
				split = append(split, between(sorted[i-1], sorted[i]))
				left -= in
				in = 0
			}
		}
		codes := make([]uint8, len(col))
		for i, v := range col {
			if v == v {
				k, _ := slices.BinarySearch(split, v)
				codes[i] = uint8(k + 1)
			}
		}
		f.code, f.split = append(f.code, codes), append(f.split, split)
		f.start[c+1] = f.start[c] + len(split) + 2
	}
}

// between returns the number s with the fewest decimal digits such that a <= s < b.
func between(a, b float32) float32 {
	mid := float64(a)/2 + float64(b)/2
	for digits := 1; digits < 9; digits++ {
		if s := short(mid, digits); a <= s && s < b {
			return s
		}
	}
	return a
}

func short(v float64, digits int) float32 {
	s, _ := strconv.ParseFloat(strconv.FormatFloat(v, 'g', digits, 64), 32)
	return float32(s)
}

// base returns the constant prediction that minimizes the loss: the weighted mean, or its log
// odds for the logistic loss.
func (f *fitter) base() float64 {
	sum, weight := 0.0, 0.0
	for i, y := range f.Y {
		sum += f.w(i) * float64(y)
		weight += f.w(i)
	}
	if f.Loss == Logistic {
		return math.Log(sum / (weight - sum))
	}
	return sum / weight
}

// derive computes each row's gradient and Hessian of the loss at its current prediction.
func (f *fitter) derive() {
	for i, m := range f.margin {
		w, y := f.w(i), float64(f.Y[i])
		if f.Loss == Logistic {
			p := Probability(m)
			f.g[i], f.h[i] = w*(p-y), w*p*(1-p)
			continue
		}
		f.g[i], f.h[i] = w*(m-y), w
	}
}

// draw samples the rows and columns on which the next tree is trained.
func (f *fitter) draw(r *rand.Rand) {
	f.rows = f.rows[:0]
	for i := range f.Y {
		if f.Rows == 0 || r.Float64() < f.Rows {
			f.rows = append(f.rows, int32(i))
		}
	}
	f.used = r.Perm(len(f.X))
	if f.Columns > 0 {
		f.used = f.used[:min(len(f.X), max(1, int(math.Round(f.Columns*float64(len(f.X))))))]
	}
	slices.Sort(f.used)
}

// grow builds one tree. It repeatedly splits the leaf with the highest gain, until there are
// enough leaves.
func (f *fitter) grow() {
	root := node{to: len(f.rows), hist: f.tally(0, f.rows)}
	for _, i := range f.rows {
		root.sum = root.sum.plus(cell{f.g[i], f.h[i], 1})
	}
	f.search(&root)
	f.nodes = append(f.nodes[:0], root)
	for leaves := 1; leaves < f.Leaves; leaves++ {
		best := 0
		for i := range f.nodes {
			if f.nodes[i].left == 0 && (f.nodes[best].left != 0 || f.nodes[i].gain > f.nodes[best].gain) {
				best = i
			}
		}
		if f.nodes[best].gain <= 0 {
			return
		}
		f.divide(best, leaves)
	}
}

// tally builds histogram k: the gradient sums and row counts of the given rows, per bin.
func (f *fitter) tally(k int, rows []int32) []cell {
	if f.hists[k] == nil {
		f.hists[k] = make([]cell, f.start[len(f.X)])
	}
	hist := f.hists[k]
	clear(hist)
	for _, c := range f.used {
		code, bins := f.code[c], hist[f.start[c]:f.start[c+1]]
		for _, i := range rows {
			b := &bins[code[i]]
			b.g += f.g[i]
			b.h += f.h[i]
			b.n++
		}
	}
	return hist
}

// divide applies the best split of leaf at. It builds histogram k for the smaller child, and
// derives the other child's by subtraction.
func (f *fitter) divide(at, k int) {
	p := f.nodes[at]
	rows, code := f.rows[p.from:p.to], f.code[p.column]
	l, r := 0, 0
	for _, i := range rows {
		if p.goesLeft(code[i]) {
			rows[l] = i
			l++
		} else {
			f.scratch[r] = i
			r++
		}
	}
	copy(rows[l:], f.scratch[:r])
	children := [2]node{
		{from: p.from, to: p.from + l},
		{from: p.from + l, to: p.to},
	}
	small, big := &children[0], &children[1]
	if l > r {
		small, big = big, small
	}
	small.hist, big.hist = f.tally(k, f.rows[small.from:small.to]), p.hist
	for i, c := range small.hist {
		big.hist[i] = big.hist[i].minus(c)
	}
	for i := range children {
		c := &children[i]
		for _, i := range f.rows[c.from:c.to] {
			c.sum = c.sum.plus(cell{f.g[i], f.h[i], 1})
		}
	}
	f.search(&children[0])
	f.search(&children[1])
	f.nodes[at].left, f.nodes[at].right = len(f.nodes), len(f.nodes)+1
	f.nodes = append(f.nodes, children[:]...)
}

func (n *node) goesLeft(code uint8) bool {
	return code == 0 && n.missingLeft || code != 0 && code <= n.bin
}

// step returns the leaf value for the rows in c: one Newton step with L2 regularization.
func (f *fitter) step(c cell) float64 {
	if c.h+f.L2 <= 0 {
		return 0
	}
	return -c.g / (c.h + f.L2)
}

// saved returns how much the loss of the rows in c falls if step is added to their
// predictions.
func (f *fitter) saved(c cell, step float64) float64 {
	return -(c.g*step + (c.h+f.L2)*step*step/2)
}

// search finds the split of node n with the highest gain.
func (f *fitter) search(n *node) {
	least := float64(max(1, f.MinRows))
	without := f.saved(n.sum, f.step(n.sum))
	try := func(c, bin int, left cell, missingLeft bool) {
		right := n.sum.minus(left)
		if left.n < least || right.n < least {
			return
		}
		l, r := f.step(left), f.step(right)
		if gain := f.saved(left, l) + f.saved(right, r) - without; gain > n.gain+1e-9 {
			n.gain, n.column, n.bin, n.missingLeft = gain, c, uint8(bin), missingLeft
		}
	}
	for _, c := range f.used {
		bins := n.hist[f.start[c]:f.start[c+1]]
		missing, left := bins[0], cell{}
		for b := 1; b < len(bins); b++ {
			left = left.plus(bins[b])
			last := b == len(bins)-1 // all non-missing values go left
			switch {
			case missing.n == 0 && !last: // missing values at prediction time go to the larger child
				try(c, b, left, 2*left.n >= n.sum.n)
			case missing.n > 0:
				try(c, b, left, false)
				if !last {
					try(c, b, left.plus(missing), true)
				}
			}
		}
	}
}

// settle sets the value of each leaf, and sets each inner node to the weighted mean of its
// children.
func (f *fitter) settle() {
	for i := len(f.nodes) - 1; i >= 0; i-- {
		n := &f.nodes[i]
		if n.left != 0 {
			l, r := &f.nodes[n.left], &f.nodes[n.right]
			share := l.sum.n / n.sum.n
			n.value = share*l.value + (1-share)*r.value
			continue
		}
		n.value = f.step(n.sum)
		n.value *= f.Rate
	}
}

// leaf returns the leaf of the current tree that row i falls into.
func (f *fitter) leaf(i int) int {
	at := 0
	for f.nodes[at].left != 0 {
		n := &f.nodes[at]
		at = n.right
		if n.goesLeft(f.code[n.column][i]) {
			at = n.left
		}
	}
	return at
}

// emit appends the subtree rooted at index at to the forest.
func (f *fitter) emit(to *Forest, at int) {
	n, i := &f.nodes[at], len(to.Value)
	to.Value = append(to.Value, short(n.value-f.nodes[0].value, 5))
	to.Test, to.Split, to.Right = append(to.Test, 0), append(to.Split, 0), append(to.Right, 0)
	if n.left == 0 {
		return
	}
	to.Test[i] = uint16(2 * n.column)
	if n.missingLeft {
		to.Test[i]++
	}
	to.Split[i] = math.MaxFloat32
	if k := int(n.bin) - 1; k < len(f.split[n.column]) {
		to.Split[i] = f.split[n.column][k]
	}
	f.emit(to, n.left)
	to.Right[i] = int32(len(to.Value) - i)
	f.emit(to, n.right)
}
