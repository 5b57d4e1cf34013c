package fsm

import (
	"encoding/binary"
	"iter"

	iradix "github.com/hashicorp/go-immutable-radix/v2"
)

// table is one ordered map of the State. A frozen table is an immutable tree. While an entry
// is applied, the first write opens a transaction on that tree, and an undo log allows a
// rejected request to be rolled back. The zero table is empty.
type table[T any] struct{ untypedTable }

// untypedTable stores the values of a table[T] as *T. It is not generic, because the compiler would
// instantiate the whole radix tree for each table in every package that uses a State.
type untypedTable struct {
	tree *iradix.Tree[any]
	txn  *iradix.Txn[any]
	n    int
	undo []change
}

// change is an undo log record: the value of a key before a write.
type change struct {
	key []byte
	old any
	had bool
}

func (t *untypedTable) root() *iradix.Node[any] {
	switch {
	case t.txn != nil:
		return t.txn.Root()
	case t.tree != nil:
		return t.tree.Root()
	default:
		return &iradix.Node[any]{}
	}
}

func (t *untypedTable) open() *iradix.Txn[any] {
	if t.txn == nil {
		if t.tree == nil {
			t.tree = iradix.New[any]()
		}
		t.txn = t.tree.Txn()
	}
	return t.txn
}

func (t *untypedTable) insert(key string, v any) {
	k := []byte(key)
	old, had := t.open().Insert(k, v)
	if !had {
		t.n++
	}
	t.undo = append(t.undo, change{k, old, had})
}

func (t *untypedTable) del(key string) {
	k := []byte(key)
	if old, had := t.open().Delete(k); had {
		t.n--
		t.undo = append(t.undo, change{k, old, true})
	}
}

// rollback undoes every write since the last accept.
func (t *untypedTable) rollback() {
	for i := len(t.undo) - 1; i >= 0; i-- {
		switch c := t.undo[i]; {
		case c.had:
			if _, had := t.txn.Insert(c.key, c.old); !had {
				t.n++
			}
		default:
			t.txn.Delete(c.key)
			t.n--
		}
	}
	t.undo = t.undo[:0]
}

func (t *untypedTable) accept() { t.undo = t.undo[:0] }

// freeze commits the transaction. Readers of the old tree are unaffected.
func (t *untypedTable) freeze() {
	if t.txn != nil {
		t.tree = t.txn.Commit()
	}
	t.txn, t.undo = nil, nil
}

func (t *table[T]) put(key string, v T) { t.insert(key, &v) }

func (t *table[T]) get(key string) (T, bool) {
	v, ok := t.root().Get([]byte(key))
	return stored[T](v), ok
}

// stored returns a value of an untypedTable as a T, or the zero T if v is nil.
func stored[T any](v any) (zero T) {
	if v == nil {
		return zero
	}
	return *v.(*T)
}

// all yields the entries whose keys start with prefix, in key order. The caller must not
// modify the table or a key while iterating; use list for that.
func (t table[T]) all(prefix string) iter.Seq2[[]byte, T] {
	return func(yield func([]byte, T) bool) {
		t.root().WalkPrefix([]byte(prefix), func(k []byte, v any) bool { return !yield(k, *v.(*T)) })
	}
}

func (t table[T]) values() iter.Seq[T] {
	return func(yield func(T) bool) {
		t.root().Walk(func(_ []byte, v any) bool { return !yield(*v.(*T)) })
	}
}

// list returns the values whose keys start with prefix. The table may be modified while
// ranging over the result.
func (t table[T]) list(prefix string) []T {
	var out []T
	for _, v := range t.all(prefix) {
		out = append(out, v)
	}
	return out
}

// keyPrefix returns the prefix of the keys that belong to owner, which must not contain NUL.
func keyPrefix[S ~string](owner S) string { return string(owner) + "\x00" }

// sortableKey encodes n so that keys sort in numeric order.
func sortableKey(n uint64) string {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	return string(b[:])
}
