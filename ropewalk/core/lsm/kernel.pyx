"""`kernel.py` on raw memory. That module documents each function."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_Check, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_GET_ITEM, PyList_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport Py_GT, Py_LT, PyObject_RichCompareBool
from libc.limits cimport UINT_MAX
from libc.string cimport memcmp

cdef extern from *:
    void __builtin_prefetch(const void*)


cdef inline int _compare_memory(const char* memory, Py_ssize_t size, key) noexcept:
    cdef Py_ssize_t key_size = PyBytes_GET_SIZE(key)
    cdef int order = memcmp(memory, PyBytes_AS_STRING(key), min(size, key_size))
    if order:
        return 1 if order > 0 else -1
    return (size > key_size) - (size < key_size)


cdef inline int _compare(one, other) except -2:
    if PyBytes_Check(one) and PyBytes_Check(other):
        return _compare_memory(PyBytes_AS_STRING(one), PyBytes_GET_SIZE(one), other)
    return 1 if PyObject_RichCompareBool(one, other, Py_GT) else -PyObject_RichCompareBool(one, other, Py_LT)


cdef inline void _prefetch(list keys, Py_ssize_t at) noexcept:
    if at < PyList_GET_SIZE(keys):
        __builtin_prefetch(PyList_GET_ITEM(keys, at))
        __builtin_prefetch(<char*>PyList_GET_ITEM(keys, at) + 56)


cdef inline Py_ssize_t _bisect(list keys, key, int below) except -1:
    cdef Py_ssize_t low = 0, high = len(keys), middle
    while low < high:
        middle = (low + high) >> 1
        # The keys are scattered in memory. Both that may be next are loaded while this one is awaited.
        _prefetch(keys, (low + middle) >> 1)
        _prefetch(keys, (middle + 1 + high) >> 1)
        if _compare(keys[middle], key) < below:
            low = middle + 1
        else:
            high = middle
    return low


cpdef Py_ssize_t bisect_left(list keys, key) except -1:
    return _bisect(keys, key, 0)


cpdef Py_ssize_t bisect_right(list keys, key) except -1:
    return _bisect(keys, key, 1)


cdef inline Py_ssize_t _read_length(bytes content, Py_ssize_t* at, bint is_array) except -1:
    """Read the header of a MessagePack array or binary. The length is at most the number of bytes that follow."""
    cdef const unsigned char* header = <const unsigned char*>PyBytes_AS_STRING(content) + at[0]
    cdef Py_ssize_t left = PyBytes_GET_SIZE(content) - at[0] - 1, width = -1, digit
    cdef unsigned char tag = header[0] if left >= 0 else 0
    cdef size_t length = 0
    if not is_array:
        if 0xC4 <= tag <= 0xC6:
            width = 1 << (tag - 0xC4)
    elif 0x90 <= tag <= 0x9F:
        width, length = 0, tag - 0x90
    elif 0xDC <= tag <= 0xDD:
        width = 2 << (tag - 0xDC)
    if 0 <= width <= left:
        for digit in range(width):
            length = length << 8 | header[1 + digit]
        if length <= <size_t>(left - width):
            at[0] += 1 + width
            return length
    raise ValueError("Malformed block.")


@cython.final
cdef class Block:
    """The stored bytes, and the span of each key and then of each value in them. Only results become objects."""

    def __cinit__(self, bytes content not None):
        cdef Py_ssize_t at = 0, count, column, item, size
        if <size_t>len(content) > UINT_MAX or _read_length(content, &at, True) != 2:
            raise ValueError("Malformed block.")
        count = _read_length(content, &at, True)
        self._spans = <Span*>PyMem_Malloc(2 * count * sizeof(Span))
        if self._spans == NULL:
            raise MemoryError
        for column in range(2):
            if column and _read_length(content, &at, True) != count:
                raise ValueError("Malformed block.")
            for item in range(column * count, (column + 1) * count):
                size = _read_length(content, &at, False)
                self._spans[item] = Span(at, size)
                at += size
        if at != len(content):
            raise ValueError("Malformed block.")
        self._content, self._count = content, count
        self.memory_bytes = len(content) + 2 * count * sizeof(Span) + 130

    def __dealloc__(self):
        PyMem_Free(self._spans)

    cpdef get(self, key):
        cdef Py_ssize_t at = self._bisect(key)
        return self._item(self._count + at) if at < self._count and self._item(at) == key else None

    cpdef tuple rows(self, start, stop, Py_ssize_t limit, bint reverse):
        cdef Py_ssize_t at, first = self._bisect(start), end = self._count if stop is None else self._bisect(stop)
        if first >= end or limit <= 0:
            return None
        if end - first > limit:
            if reverse:
                first = end - limit
            else:
                end = first + limit
        keys = [self._item(at) for at in range(first, end)]
        return keys, [self._item(self._count + at) for at in range(first, end)]

    cdef Py_ssize_t _bisect(self, key) except -1:
        cdef const char* content = PyBytes_AS_STRING(self._content)
        cdef Py_ssize_t low = 0, high = self._count, middle
        if not PyBytes_Check(key):
            key = bytes(memoryview(key))
        while low < high:
            middle = (low + high) >> 1
            if _compare_memory(content + self._spans[middle].offset, self._spans[middle].size, key) < 0:
                low = middle + 1
            else:
                high = middle
        return low

    cdef bytes _item(self, Py_ssize_t at):
        cdef Span span = self._spans[at]
        return PyBytes_FromStringAndSize(PyBytes_AS_STRING(self._content) + span.offset, span.size)


cpdef tuple merge_rows(list parts):
    cdef list old_keys, old_values, new_keys, new_values, keys = [], values = []
    cdef Py_ssize_t old = 0, new = 0, half = len(parts) // 2
    cdef int order
    if not half:
        return parts[0] if parts else (keys, values)
    old_keys, old_values = merge_rows(parts[:half])
    new_keys, new_values = merge_rows(parts[half:])
    while old < len(old_keys) and new < len(new_keys):
        order = _compare(old_keys[old], new_keys[new])
        keys.append(old_keys[old] if order < 0 else new_keys[new])
        values.append(old_values[old] if order < 0 else new_values[new])
        old += order <= 0
        new += order >= 0
    keys += old_keys[old:] or new_keys[new:]
    values += old_values[old:] or new_values[new:]
    return keys, values


cpdef Py_ssize_t total_bytes(items) except -1:
    cdef Py_ssize_t total = 0
    for item in items:
        total += len(item)
    return total
