// Package hazard trains models of failure probability and remaining lifetime. It uses
// gradient boosting (Friedman 2001) with leaf-wise growth on binned columns (Ke et al.
// 2017).
//
// [Fit] runs offline and is deterministic. The resulting [Forest] scores rows without
// allocating and does not change at run time.
package hazard

import (
	"errors"
	"fmt"
	"math"
)

// Forest is an additive ensemble of small trees. It is safe for concurrent use. Call
// Check before using a Forest read from a file. Each tree's nodes are stored in
// preorder, so the left child of node i is i+1.
type Forest struct {
	Names []string  `json:"names"` // column names
	Bias  float64   `json:"bias"`  // the margin of the average row
	Roots []int32   `json:"roots"` // first node of each tree
	Test  []uint16  `json:"test"`  // twice the column, plus 1 where a missing value goes left
	Split []float32 `json:"split"` // values up to it go left
	Right []int32   `json:"right"` // offset to the right child; 0 for a leaf
	Value []float32 `json:"value"` // mean of the subtree's leaves, relative to the root's
}

// Check returns an error unless f can score rows of len(f.Names) values.
func (f *Forest) Check() error {
	n := len(f.Value)
	switch {
	case len(f.Test) != n || len(f.Split) != n || len(f.Right) != n:
		return fmt.Errorf("%d values, %d tests, %d splits, %d branches", n, len(f.Test), len(f.Split), len(f.Right))
	case !finite(f.Bias):
		return fmt.Errorf("bias %v is not a finite number", f.Bias)
	case (len(f.Roots) == 0) != (n == 0) || n > 0 && f.Roots[0] != 0:
		return errors.New("the trees do not begin at the first node")
	}
	for k, root := range f.Roots {
		end := n
		if k+1 < len(f.Roots) {
			end = int(f.Roots[k+1])
		}
		if int(root) >= end || end > n {
			return fmt.Errorf("tree %d: nodes %d to %d of %d", k, root, end, n)
		}
		for i := int(root); i < end; i++ {
			if !finite(float64(f.Value[i])) || !finite(float64(f.Split[i])) {
				return fmt.Errorf("node %d: value %v, split %v", i, f.Value[i], f.Split[i])
			}
			if r := int(f.Right[i]); r != 0 && (r < 2 || r >= end-i || int(f.Test[i]>>1) >= len(f.Names)) {
				return fmt.Errorf("node %d: branch of %d on column %d", i, r, f.Test[i]>>1)
			}
		}
	}
	return nil
}

func finite(v float64) bool { return !math.IsNaN(v) && !math.IsInf(v, 0) }

// next returns the child of tree node i that the feature vector x leads to.
func (f *Forest) next(i int32, x []float32) int32 {
	v := x[f.Test[i]>>1]
	if v <= f.Split[i] || v != v && f.Test[i]&1 == 1 {
		return i + 1
	}
	return i + f.Right[i]
}

// Margin returns the log odds for row x, or the predicted value for a Squared loss. x
// has one value per column, with NaN for missing values.
func (f *Forest) Margin(x []float32) float64 {
	sum := f.Bias
	for _, i := range f.Roots {
		for f.Right[i] != 0 {
			i = f.next(i, x)
		}
		sum += float64(f.Value[i])
	}
	return sum
}

// Probability turns log odds into a probability.
func Probability(margin float64) float64 { return 1 / (1 + math.Exp(-margin)) }
