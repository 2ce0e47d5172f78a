"""Removes the keys that a tool call or definition has only because other rows of its table have them.

Arrow gives all objects of a column the same keys, and fills the missing ones with null. The nulls stay when such a
table is exported as JSON. Arguments that are stored as JSON text are never padded, and are left as they are.
"""

from typing import Any

from raft_ray.config.references import leaves


def without_nulls(value: Any) -> Any:
    """Returns `value` without the keys whose value is None, at any depth."""
    if isinstance(value, dict):
        return {name: without_nulls(each) for name, each in value.items() if each is not None}
    return [without_nulls(each) for each in value] if isinstance(value, list) else value


def without_padding(record: dict[str, Any], *, from_arrow: bool) -> dict[str, Any]:
    """Returns a record whose tool calls and definitions have only their own keys.

    A null argument is kept if the tool requires it. In a record that shows no sign of padding, it is also kept if the
    tool declares it or has no definition.
    """
    field = "tools" if record.get("tools") else "functions"
    tools = record.get(field)
    # JSON Schema has a use for null as a default, a constant or an item of a list, and nowhere else.
    nulls = [path[-1] for path, value in leaves(tools) if path and value is None]
    has_padded_tools = any(isinstance(key, str) and key not in ("default", "const") for key in nulls)
    if has_padded_tools:
        tools = without_nulls(tools)
    schemas = _parameter_schemas(tools)
    is_padded = from_arrow or has_padded_tools
    if not (is_padded or schemas):
        return record
    return {name: tools if name == field else _clean_calls(value, schemas, is_padded) for name, value in record.items()}


def _parameter_schemas(tools: Any) -> dict[str, dict[str, Any]]:
    schemas = {}
    for tool in tools if isinstance(tools, list) else []:
        function = (tool.get("function") or tool) if isinstance(tool, dict) else None
        if isinstance(function, dict) and isinstance(function.get("parameters"), dict):
            schemas[str(function.get("name"))] = function["parameters"]
    return schemas


def _clean_calls(value: Any, schemas: dict[str, dict[str, Any]], is_padded: bool) -> Any:
    """Removes the padding from every tool call and tool result inside `value`."""
    if isinstance(value, list):
        return [_clean_calls(each, schemas, is_padded) for each in value]
    if not isinstance(value, dict):
        return value
    if is_padded and value.get("role") in ("tool", "tools"):
        return without_nulls(value)
    field = "arguments" if "arguments" in value else "parameters"
    if not (isinstance(value.get("name"), str) and isinstance(value.get(field), dict)):
        return {name: _clean_calls(each, schemas, is_padded) for name, each in value.items()}
    schema = schemas.get(value["name"], {})
    own = schema.get("required") if is_padded else schema.get("properties", value[field])
    arguments = {
        name: without_nulls(each) if is_padded else each
        for name, each in value[field].items()
        if each is not None or (isinstance(own, list | dict) and name in own)
    }
    return value | {field: arguments}
