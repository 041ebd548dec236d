"""A contract for import-linter: an extension imports only those that it requires, directly or through others."""

from importlinter import Contract, ContractCheck, output

from tenfold.cluster import extensions


def extension_of(module):
    """Return the name of the extension that contains a module, or "" if none does."""
    return module.split(".")[2] if module.startswith("tenfold.extensions.") else ""


def requirements_of(name):
    """Return the names of an extension and of all that it requires, directly or through others."""
    names = [name]
    for requirer in names:
        names += [required for required in extensions.manifests()[requirer].requires if required not in names]
    return set(names)


class RequiredExtensions(Contract):
    def check(self, graph, verbose):
        allowed = {name: {"", *requirements_of(name)} for name in extensions.manifests()}
        illegal = [
            f"{importer} -> {imported} (l.{details['line_number']})"
            for importer in sorted(graph.modules)
            if (name := extension_of(importer))
            for imported in sorted(graph.find_modules_directly_imported_by(importer))
            if extension_of(imported) not in allowed.get(name, {"", name})
            for details in graph.get_import_details(importer=importer, imported=imported)
        ]
        return ContractCheck(kept=not illegal, metadata={"illegal": illegal})

    def render_broken_contract(self, check):
        for line in check.metadata["illegal"]:
            output.print_error(f"- {line}", bold=False)
        output.new_line()
        output.print_error("Remove the import, or add the extension to `requires` in extension.json.", bold=False)
        output.new_line()
